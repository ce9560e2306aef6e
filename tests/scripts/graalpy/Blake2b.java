import java.security.Provider;
import org.bouncycastle.crypto.digests.Blake2bDigest;
import org.bouncycastle.jcajce.provider.digest.BCMessageDigest;

/** Gives GraalPy's hashlib.blake2b the digests that it asks Java for. Their names have the size in bytes. */
public class Blake2b extends Provider {
  public Blake2b() {
    super("Blake2b", "1", "BLAKE2b of each size");
    for (int size = 1; size <= 64; size++) {
      int bits = 8 * size;
      putService(new Service(this, "MessageDigest", "BLAKE2B-" + size, Blake2b.class.getName(), null, null) {
        @Override
        public Object newInstance(Object parameter) {
          return new BCMessageDigest(new Blake2bDigest(bits)) {};
        }
      });
    }
  }
}
