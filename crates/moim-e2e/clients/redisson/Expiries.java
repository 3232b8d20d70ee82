import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.config.Config;

/**
 * A listener must hear every entry of an RMapCache expire. Redisson's script stops announcing entries if PUBLISH returns 0.
 * The arguments are the servers' URLs. The writer uses them as Sentinels, and the listener connects to the first.
 */
public class Expiries {
  private static final int ENTRIES = 20;

  public static void main(String[] urls) {
    try {
      run(urls);
    } catch (Throwable error) {
      error.printStackTrace();
      // Redisson's threads would keep the process alive.
      System.exit(1);
    }
    System.exit(0);
  }

  private static void run(String[] urls) throws InterruptedException {
    Config single = new Config(), withSentinels = new Config();
    single.useSingleServer().setAddress(urls[0]);
    withSentinels.useSentinelServers().setMasterName("mymaster").addSentinelAddress(urls);
    RMapCache<Integer, String> writer = Redisson.create(withSentinels).getMapCache("sessions");
    RMapCache<Integer, String> listener = Redisson.create(single).getMapCache("sessions");

    var expired = ConcurrentHashMap.<Integer>newKeySet();
    listener.addListener((EntryExpiredListener<Integer, String>) event -> expired.add(event.getKey()));
    for (int key = 0; key < ENTRIES; key++) writer.put(key, "value", 1, TimeUnit.SECONDS);
    for (int seconds = 0; expired.size() < ENTRIES; seconds++) {
      if (seconds == 120) throw new AssertionError("the listener heard only of " + expired);
      Thread.sleep(1000);
    }
  }
}
