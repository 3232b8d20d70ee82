// Lettuce over TLS as a restricted user. See tests/tls/libraries.rs.

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.api.sync.RedisStringCommands;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.io.File;

public class Client {
  public static void main(String[] arguments) {
    // Netty's threads would keep the process alive after a failure.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    SslOptions tls = SslOptions.builder().trustManager(new File(arguments[0])).build();
    RedisClient plain = RedisClient.create(address(arguments[1]));
    plain.setOptions(ClientOptions.builder().sslOptions(tls).build());
    use(plain.connect().sync(), "plain");
    RedisClusterClient cluster = RedisClusterClient.create(address(arguments[2]));
    cluster.setOptions(ClusterClientOptions.builder().sslOptions(tls).build());
    use(cluster.connect().sync(), "cluster");
    System.exit(0);
  }

  static RedisURI address(String port) {
    return RedisURI.create("rediss://app:s3cret@127.0.0.1:" + port);
  }

  static void use(RedisStringCommands<String, String> client, String kind) {
    for (int number = 0; number < 20; number++) {
      String value = ("Lettuce " + kind + number).repeat(2000);
      client.set("app:" + number, value);
      if (!value.equals(client.get("app:" + number))) {
        throw new AssertionError("wrong value of app:" + number);
      }
    }
    try {
      client.get("other");
    } catch (RedisCommandExecutionException error) {
      System.out.println(error.getMessage());
    }
  }
}
