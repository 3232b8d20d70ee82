// Contends for one Redisson lock through several servers, until the standard input closes.
//
// Usage: Locks.java DATABASE ADDRESS...
//
// The program prints "redisson FROM UNTIL" for each time in which a thread was sure to hold the lock, in microseconds.

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.config.Config;

public class Locks {
    static final long LEASE_MS = 3000;
    static final long WAIT_MS = 500;
    static final long START = System.nanoTime();
    // Each attempt has its own owner id. Otherwise a delayed unlock could release the same thread's next hold.
    static final AtomicLong OWNERS = new AtomicLong();
    static volatile boolean isStopped;

    static long now() {
        return (System.nanoTime() - START) / 1000;
    }

    static void holdOnce(RLock lock) throws InterruptedException, ExecutionException {
        long owner = OWNERS.incrementAndGet();
        long asked = now();
        if (lock.tryLockAsync(WAIT_MS, LEASE_MS, TimeUnit.MILLISECONDS, owner).get()) {
            long from = now();
            Thread.sleep(50);
            long until = Math.min(now(), asked + LEASE_MS * 1000);
            if (from < until) {
                System.out.println("redisson " + from + " " + until);
            }
            lock.unlockAsync(owner).get();
        }
    }

    static void contend(RLock lock) {
        while (!isStopped) {
            try {
                try {
                    holdOnce(lock);
                } catch (ExecutionException error) {
                    System.err.println(error.getCause());
                    Thread.sleep(200);
                }
                Thread.sleep(50);
            } catch (InterruptedException error) {
                return;
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        List<Thread> threads = new ArrayList<>();
        for (String address : List.of(arguments).subList(1, arguments.length)) {
            Config config = new Config().setNettyThreads(2).setThreads(2);
            config.useSingleServer()
                    .setAddress("redis://" + address)
                    .setDatabase(Integer.parseInt(arguments[0]))
                    .setConnectionMinimumIdleSize(1)
                    .setRetryAttempts(0);
            RLock lock = Redisson.create(config).getLock("redisson-lock");
            threads.add(new Thread(() -> contend(lock)));
        }
        threads.forEach(Thread::start);
        System.in.readAllBytes();
        isStopped = true;
        for (Thread thread : threads) {
            thread.join();
        }
        System.exit(0);
    }
}
