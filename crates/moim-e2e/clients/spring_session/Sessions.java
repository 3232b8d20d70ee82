// Runs unmodified Spring Session as one application instance for each server. A session that one
// instance changes must be seen by the others, and every instance must get its events.
//
// Usage: java Sessions.java default|indexed DATABASE PORT...

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BooleanSupplier;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisHttpSession;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;

public class Sessions {
  @Configuration(proxyBeanMethods = false)
  @EnableRedisHttpSession
  static class Default {}

  // The periodic clean-up is off, so that only the server's own events can end a session.
  @Configuration(proxyBeanMethods = false)
  @EnableRedisIndexedHttpSession(cleanupCron = "-")
  static class Indexed {}

  /** One instance of the application, connected to one server. */
  static class Instance {
    final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    final List<String> events = new CopyOnWriteArrayList<>();
    final SessionRepository<Session> sessions;

    @SuppressWarnings("unchecked")
    Instance(Class<?> configuration, int database, int port) {
      LettuceConnectionFactory factory = new LettuceConnectionFactory("127.0.0.1", port);
      factory.setDatabase(database);
      context.registerBean(LettuceConnectionFactory.class, () -> factory);
      context.register(configuration);
      context.addApplicationListener(this::record);
      context.refresh();
      sessions = context.getBean(SessionRepository.class);
    }

    void record(ApplicationEvent event) {
      if (event instanceof AbstractSessionEvent ofSession) {
        events.add(event.getClass().getSimpleName() + " " + ofSession.getSessionId());
      }
    }

    Set<String> sessionsOf(String user) {
      return ((FindByIndexNameSessionRepository<?>) sessions).findByPrincipalName(user).keySet();
    }
  }

  static final List<Instance> instances = new ArrayList<>();

  public static void main(String[] arguments) {
    try {
      boolean isIndexed = arguments[0].equals("indexed");
      int database = Integer.parseInt(arguments[1]);
      for (String port : List.of(arguments).subList(2, arguments.length)) {
        instances.add(new Instance(isIndexed ? Indexed.class : Default.class, database, Integer.parseInt(port)));
      }
      for (int round = 0; round < 6; round++) {
        run(instances.get(round % instances.size()), instances.get((round + 1) % instances.size()), isIndexed);
      }
      instances.forEach(instance -> instance.context.close());
    } catch (Throwable failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }

  /** One user logs in and out, and another session of that user expires. */
  static void run(Instance one, Instance other, boolean isIndexed) throws InterruptedException {
    String firstId = create(one);
    Session session = other.sessions.findById(firstId);
    equal(session.getAttribute("cart"), List.of("tea"), "the attribute");
    session.removeAttribute("cart");
    session.setAttribute("visits", 2);
    other.sessions.save(session);

    // Spring Security gives a session a new id at login.
    session = one.sessions.findById(firstId);
    String id = session.changeSessionId();
    one.sessions.save(session);
    equal(other.sessions.findById(firstId), null, "the session under its old id");
    equal(other.sessions.findById(id).getAttribute("visits"), 2, "the changed attribute");
    equal(other.sessions.findById(id).getAttribute("cart"), null, "the removed attribute");

    String shortId = create(other);
    if (isIndexed) {
      equal(one.sessionsOf("ann"), Set.of(id, shortId), "the sessions of the user");
      awaitEvent("SessionCreatedEvent " + firstId);
    }
    session = one.sessions.findById(shortId);
    session.setLastAccessedTime(java.time.Instant.now());
    session.setMaxInactiveInterval(Duration.ofSeconds(1));
    one.sessions.save(session);
    other.sessions.deleteById(id);
    equal(one.sessions.findById(id), null, "the deleted session");
    if (isIndexed) {
      awaitEvent("SessionDeletedEvent " + id);
      awaitEvent("SessionExpiredEvent " + shortId);
      await(() -> other.sessionsOf("ann").isEmpty(), "the index is empty");
      for (Instance instance : instances) {
        for (String event : List.of("SessionDeletedEvent " + id, "SessionExpiredEvent " + shortId)) {
          equal(Collections.frequency(instance.events, event), 1, event);
        }
        equal(instance.events.contains("SessionDeletedEvent " + firstId), false, "an end at login");
      }
    }
    await(() -> other.sessions.findById(shortId) == null, "the session expires");
  }

  static String create(Instance instance) {
    Session session = instance.sessions.createSession();
    session.setAttribute("cart", new ArrayList<>(List.of("tea")));
    session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "ann");
    instance.sessions.save(session);
    return session.getId();
  }

  static void awaitEvent(String event) throws InterruptedException {
    await(() -> instances.stream().allMatch(instance -> instance.events.contains(event)), event);
  }

  static void await(BooleanSupplier condition, String what) throws InterruptedException {
    long end = System.nanoTime() + Duration.ofMinutes(1).toNanos();
    while (!condition.getAsBoolean()) {
      if (System.nanoTime() > end) {
        throw new AssertionError("timed out: " + what);
      }
      Thread.sleep(20);
    }
  }

  static void equal(Object found, Object expected, String what) {
    if (!Objects.equals(found, expected)) {
      throw new AssertionError(what + ": " + found + " instead of " + expected);
    }
  }
}
