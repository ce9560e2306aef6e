// A peer on grpc-go with its default settings. ../conftest.py lists the commands.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/interop"
	pb "google.golang.org/grpc/interop/grpc_testing"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve() {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer()
	pb.RegisterTestServiceServer(server, interop.NewTestServer())
	go server.Serve(listener)
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	must(io.ReadAll(os.Stdin))
}

// A case that fails ends the process.
func cases(channel *grpc.ClientConn) {
	ctx := context.Background()
	for _, run := range []func(context.Context, pb.TestServiceClient, ...grpc.CallOption){
		interop.DoEmptyUnaryCall, interop.DoLargeUnaryCall, interop.DoClientStreaming, interop.DoServerStreaming,
		interop.DoPingPong, interop.DoEmptyStream, interop.DoTimeoutOnSleepingServer, interop.DoCancelAfterBegin,
		interop.DoCancelAfterFirstResponse, interop.DoCustomMetadata, interop.DoStatusCodeAndMessage,
		interop.DoSpecialStatusMessage,
	} {
		run(ctx, pb.NewTestServiceClient(channel))
	}
	interop.DoUnimplementedMethod(ctx, channel)
	interop.DoUnimplementedService(ctx, pb.NewUnimplementedServiceClient(channel))
	fmt.Println("passed")
}

func load(channel *grpc.ClientConn, cancels bool) {
	client := pb.NewTestServiceClient(channel)
	running, stop := context.WithCancel(context.Background())
	outcomes := map[string]int{}
	var lock sync.Mutex
	var callers sync.WaitGroup
	for range 16 {
		callers.Go(func() {
			for running.Err() == nil {
				if cancels {
					doomed, cancel := context.WithCancel(context.Background())
					time.AfterFunc(time.Millisecond, cancel)
					client.UnaryCall(doomed, &pb.SimpleRequest{})
				}
				outcome := "OK"
				if _, err := client.UnaryCall(context.Background(), &pb.SimpleRequest{}); err != nil {
					outcome = err.Error()
				}
				lock.Lock()
				outcomes[outcome]++
				lock.Unlock()
			}
		})
	}
	must(io.ReadAll(os.Stdin))
	stop()
	callers.Wait()
	fmt.Println(string(must(json.Marshal(outcomes))))
}

func main() {
	command := os.Args[1]
	if command == "serve" {
		serve()
		return
	}
	channel := must(grpc.NewClient("127.0.0.1:"+os.Args[2], grpc.WithTransportCredentials(insecure.NewCredentials())))
	if command == "cases" {
		cases(channel)
	} else {
		load(channel, command == "cancel")
	}
}
