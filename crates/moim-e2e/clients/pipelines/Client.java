// Sends each line of standard input as a pipeline of the cluster client of Jedis or Lettuce, whichever the first
// argument names. See tests/cluster_clients.

import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisURI;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Function;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Response;
import redis.clients.jedis.exceptions.JedisMovedDataException;

public class Client {
  /** Takes the words of each command, and returns the reply to each. */
  interface Pipeline extends Function<List<String[]>, List<String>> {}

  public static void main(String[] arguments) {
    List<Integer> ports = Arrays.stream(arguments).skip(1).map(Integer::valueOf).toList();
    Pipeline pipeline = arguments[0].equals("Jedis") ? jedis(ports) : lettuce(ports);
    new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
      List<String[]> commands = Arrays.stream(line.split("\t")).map(command -> command.split(" ")).toList();
      System.out.println(String.join("\t", pipeline.apply(commands)));
    });
    System.exit(0);
  }

  static String show(Callable<?> reply) {
    try {
      Object value = reply.call();
      return value instanceof Boolean done ? (done ? "1" : "0") : String.valueOf(value);
    } catch (Exception error) {
      return "!" + error.toString().replaceAll("\\s+", " ");
    }
  }

  static Pipeline jedis(List<Integer> ports) {
    var seeds = new HashSet<>(ports.stream().map(port -> new HostAndPort("127.0.0.1", port)).toList());
    var config = DefaultJedisClientConfig.builder().clientName("Jedis").build();
    var cluster = redis.clients.jedis.RedisClusterClient.builder().nodes(seeds).clientConfig(config).build();
    return commands -> {
      List<Response<?>> responses = new ArrayList<>();
      String sent = show(() -> {
        try (var pipeline = cluster.pipelined()) {
          for (String[] words : commands) {
            responses.add(switch (words[0]) {
              case "SET" -> pipeline.set(words[1], words[2]);
              case "EXPIRE" -> pipeline.expire(words[1], Long.parseLong(words[2]));
              case "DEL" -> pipeline.del(words[1]);
              default -> pipeline.incr(words[1]);
            });
          }
        }
        return "OK";
      });
      // A pipeline of Jedis neither follows MOVED nor reloads the slot table, so the application has to do both.
      List<String> replies = new ArrayList<>();
      for (String[] words : commands) {
        int at = replies.size();
        replies.add(at >= responses.size() ? sent : show(() -> {
          try {
            return responses.get(at).get();
          } catch (JedisMovedDataException moved) {
            return switch (words[0]) {
              case "SET" -> cluster.set(words[1], words[2]);
              case "EXPIRE" -> cluster.expire(words[1], Long.parseLong(words[2]));
              case "DEL" -> cluster.del(words[1]);
              default -> cluster.incr(words[1]);
            };
          }
        }));
      }
      if (replies.stream().anyMatch(reply -> reply.startsWith("!"))) {
        cluster.refreshClusterTopology();
      }
      return replies;
    };
  }

  static Pipeline lettuce(List<Integer> ports) {
    Function<Integer, RedisURI> seed = port ->
        RedisURI.Builder.redis("127.0.0.1", port).withClientName("Lettuce").withTimeout(Duration.ofSeconds(10)).build();
    var cluster = io.lettuce.core.cluster.RedisClusterClient.create(ports.stream().map(seed).toList()).connect().async();
    return commands -> {
      List<RedisFuture<?>> futures = new ArrayList<>();
      for (String[] words : commands) {
        futures.add(switch (words[0]) {
          case "SET" -> cluster.set(words[1], words[2]);
          case "EXPIRE" -> cluster.expire(words[1], Long.parseLong(words[2]));
          case "DEL" -> cluster.del(words[1]);
          default -> cluster.incr(words[1]);
        });
      }
      return futures.stream().map(future -> show(future::get)).toList();
    };
  }
}
