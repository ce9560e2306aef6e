import com.google.gson.Gson;
import io.grpc.ManagedChannelBuilder;
import io.grpc.ServerInterceptors;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.testing.integration.AbstractInteropTest;
import io.grpc.testing.integration.Messages.SimpleRequest;
import io.grpc.testing.integration.TestServiceGrpc;
import io.grpc.testing.integration.TestServiceImpl;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** A peer on grpc-java with its default settings. ../conftest.py lists the commands. */
public class Peer {
  static final Map<String, ?> HEDGING = Map.of("methodConfig", List.of(Map.of(
      "name", List.of(Map.of()),
      "hedgingPolicy", Map.of("maxAttempts", 3.0, "hedgingDelay", "0.05s"))));

  static void serve() throws Exception {
    var service = new TestServiceImpl(Executors.newSingleThreadScheduledExecutor());
    var server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
        .addService(ServerInterceptors.intercept(service, TestServiceImpl.interceptors()))
        .build();
    System.out.println(server.start().getPort());
    System.in.readAllBytes();
  }

  /** Each official case needs its own instance, which records the calls. */
  static AbstractInteropTest fresh(String port) {
    var cases = new AbstractInteropTest() {
      @Override protected ManagedChannelBuilder<?> createChannelBuilder() { return dial(port); }
      @Override protected boolean metricsExpected() { return false; }
      @Override protected int operationTimeoutMillis() { return 60_000; }
    };
    cases.setUp();
    return cases;
  }

  static void cases(String port) throws Exception {
    fresh(port).emptyUnary();
    fresh(port).largeUnary();
    // Without the probes: a handler of ours cannot see whether a request came compressed.
    fresh(port).clientCompressedUnary(false);
    fresh(port).clientCompressedStreaming(false);
    fresh(port).serverCompressedUnary();
    fresh(port).serverCompressedStreaming();
    fresh(port).clientStreaming();
    fresh(port).serverStreaming();
    fresh(port).pingPong();
    fresh(port).emptyStream();
    fresh(port).customMetadata();
    fresh(port).statusCodeAndMessage();
    fresh(port).specialStatusMessage();
    fresh(port).unimplementedMethod();
    fresh(port).unimplementedService();
    fresh(port).cancelAfterBegin();
    fresh(port).cancelAfterFirstResponse();
    fresh(port).timeoutOnSleepingServer();
    fresh(port).veryLargeRequest();
    System.out.println("passed");
  }

  static void load(ManagedChannelBuilder<?> builder, boolean cancels) throws Exception {
    var channel = builder.build();
    var request = SimpleRequest.getDefaultInstance();
    var outcomes = new ConcurrentHashMap<String, Integer>();
    var callers = Executors.newCachedThreadPool();
    for (int caller = 0; caller < 16; caller++) {
      callers.execute(() -> {
        while (!callers.isShutdown()) {
          if (cancels) {
            TestServiceGrpc.newFutureStub(channel).unaryCall(request).cancel(true);
          }
          var outcome = "OK";
          try {
            TestServiceGrpc.newBlockingStub(channel).unaryCall(request);
          } catch (StatusRuntimeException error) {
            outcome = error.getMessage();
          }
          outcomes.merge(outcome, 1, Integer::sum);
        }
      });
    }
    System.in.readAllBytes();
    callers.shutdown();
    if (!callers.awaitTermination(1, TimeUnit.MINUTES)) {
      throw new AssertionError("a call hangs");
    }
    System.out.println(new Gson().toJson(outcomes));
  }

  static ManagedChannelBuilder<?> dial(String port) {
    return NettyChannelBuilder.forAddress(new InetSocketAddress("127.0.0.1", Integer.parseInt(port))).usePlaintext();
  }

  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    switch (arguments[0]) {
      case "serve" -> serve();
      case "cases" -> cases(arguments[1]);
      case "hedge" -> load(dial(arguments[1]).defaultServiceConfig(HEDGING), false);
      default -> load(dial(arguments[1]), arguments[0].equals("cancel"));
    }
    System.exit(0);
  }
}
