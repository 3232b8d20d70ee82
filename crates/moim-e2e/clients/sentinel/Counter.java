import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import java.io.IOException;

/** Increments a counter through Lettuce's Sentinel client. The arguments are the Sentinels' ports. */
public class Counter {
  public static void main(String[] ports) throws InterruptedException {
    var url = "redis-sentinel://127.0.0.1:" + String.join(",127.0.0.1:", ports) + "#mymaster";
    var master = RedisClient.create(url).connect().sync();
    while (true) {
      try {
        long count = master.incr("count");
        System.out.println(count + " " + master.info("server").split("tcp_port:")[1].split("\r")[0]);
      } catch (RedisException error) {
        // Only the loss of the connection may fail a command.
        if (!(error.getCause() instanceof IOException)) throw error;
      }
      Thread.sleep(50);
    }
  }
}
