import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandTimeoutException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Executors;
import java.util.function.BiConsumer;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;

/** The clients of Jedis and Lettuce. `__init__.py` describes the arguments and the output. */
public final class Clients {
  private static final String HOST = "127.0.0.1";
  private static final int TIMEOUT_MS = 500;

  private final Map<String, BiConsumer<String, String>> clients = new TreeMap<>();
  private final boolean isTuned;
  private final int proxy;
  private final List<Integer> sentinels;
  private final List<Integer> seeds;

  private Clients(String[] arguments) {
    isTuned = arguments[0].equals("tuned");
    proxy = Integer.parseInt(arguments[1]);
    sentinels = Arrays.stream(arguments[2].split(",")).map(Integer::valueOf).toList();
    seeds = Arrays.stream(arguments[3].split(",")).map(Integer::valueOf).toList();
  }

  public static void main(String[] arguments) throws InterruptedException {
    var program = new Clients(arguments);
    program.addJedis();
    program.addLettuce();
    var threads = Executors.newCachedThreadPool();
    for (int next = 0; ; next++) {
      int number = next;
      program.clients.forEach((name, push) -> threads.execute(() -> send(name, push, number)));
      Thread.sleep(200);
    }
  }

  private static void send(String name, BiConsumer<String, String> push, int number) {
    System.out.println("sent " + name + " " + number + " " + System.currentTimeMillis());
    var failure = "";
    try {
      push.accept(name + ":" + number % 30, String.valueOf(number));
    } catch (RuntimeException error) {
      failure = error.toString();
    }
    System.out.println("ended " + name + " " + number + " " + System.currentTimeMillis() + " " + failure);
  }

  private static Set<HostAndPort> hosts(List<Integer> ports) {
    return new LinkedHashSet<>(ports.stream().map(port -> new HostAndPort(HOST, port)).toList());
  }

  private void addJedis() {
    var plain = redis.clients.jedis.RedisClient.builder().hostAndPort(HOST, proxy);
    var sentinel = RedisSentinelClient.builder().masterName("mymaster").sentinels(hosts(sentinels));
    var cluster = redis.clients.jedis.RedisClusterClient.builder().nodes(hosts(seeds));
    if (isTuned) {
      var config = DefaultJedisClientConfig.builder().timeoutMillis(TIMEOUT_MS).build();
      var pool = new ConnectionPoolConfig();
      pool.setTestOnBorrow(true);
      plain.clientConfig(config).poolConfig(pool);
      sentinel.clientConfig(config).poolConfig(pool);
      cluster.maxTotalRetriesDuration(Duration.ofSeconds(5)).clientConfig(config);
    }
    clients.put("Jedis/plain", plain.build()::rpush);
    clients.put("Jedis/Sentinel", sentinel.build()::rpush);
    clients.put("Jedis/cluster", cluster.build()::rpush);
  }

  private RedisURI uri(RedisURI.Builder builder) {
    return (isTuned ? builder.withTimeout(Duration.ofMillis(TIMEOUT_MS)) : builder).build();
  }

  private RedisURI uri(int port) {
    return uri(RedisURI.Builder.redis(HOST, port));
  }

  private void addLettuce() {
    var client = RedisClient.create();
    // The first connection loads many classes, which can take longer than the tuned timeout.
    client.connect(RedisURI.create(HOST, proxy)).close();
    var master = RedisURI.builder().withSentinelMasterId("mymaster");
    sentinels.forEach(port -> master.withSentinel(uri(port)));
    var cluster = RedisClusterClient.create(client.getResources(), seeds.stream().map(this::uri).toList());
    if (isTuned) {
      var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(1));
      cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh.build()).build());
    }
    Map.of("Lettuce/plain", uri(proxy), "Lettuce/Sentinel", uri(master)).forEach((name, uri) ->
        clients.put(name, isTuned ? new Reconnecting(client, uri)::push : client.connect(uri).sync()::rpush));
    clients.put("Lettuce/cluster", cluster.connect().sync()::rpush);
  }

  /** Lettuce keeps a connection after a timeout. So the tuned application replaces it. */
  private static final class Reconnecting {
    private final RedisClient client;
    private final RedisURI uri;
    private StatefulRedisConnection<String, String> current;

    Reconnecting(RedisClient client, RedisURI uri) {
      this.client = client;
      this.uri = uri;
    }

    void push(String key, String value) {
      var used = connection();
      try {
        used.sync().rpush(key, value);
      } catch (RedisCommandTimeoutException error) {
        discard(used);
        throw error;
      }
    }

    private synchronized StatefulRedisConnection<String, String> connection() {
      if (current == null) {
        current = client.connect(uri);
      }
      return current;
    }

    private synchronized void discard(StatefulRedisConnection<String, String> used) {
      if (current == used) {
        current = null;
        used.closeAsync();
      }
    }
  }
}
