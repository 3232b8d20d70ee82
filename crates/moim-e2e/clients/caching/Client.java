import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.util.Scanner;
import java.util.concurrent.ConcurrentHashMap;

/** Reads the key on each line of the input through Lettuce's cache, and prints its value. */
public class Client {
    public static void main(String[] arguments) {
        var client = RedisClient.create("redis://" + arguments[0] + ":" + arguments[1]);
        var values = CacheAccessor.forMap(new ConcurrentHashMap<String, String>());
        var cache = ClientSideCaching.enable(values, client.connect(), TrackingArgs.Builder.enabled());
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                System.out.println(cache.get(lines.nextLine()));
            } catch (RedisException error) {
                System.out.println(error);
            }
        }
        client.shutdown();
    }
}
