import java.io.File;
import java.security.Security;
import org.graalvm.polyglot.Context;
import org.graalvm.polyglot.Source;

/** A Java program that embeds GraalPy. Its arguments are the Python path, and the Python program to run. */
public class Host {
  public static void main(String[] arguments) throws Exception {
    Security.addProvider(new Blake2b());
    Context.Builder builder = Context.newBuilder("python")
        .allowAllAccess(true)
        .option("engine.WarnInterpreterOnly", "false")
        .option("python.DontWriteBytecodeFlag", "false")
        .option("python.PythonPath", arguments[0]);
    try (Context python = builder.build()) {
      python.eval(Source.newBuilder("python", new File(arguments[1])).build());
    }
  }
}
