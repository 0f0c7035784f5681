package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.Table;
import java.io.IOException;
import java.net.URL;
import java.util.List;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.hibernate.Session;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;
import org.springframework.transaction.support.TransactionTemplate;
import pawl.Client;
import pawl.Fences;
import pawl.Grant;
import pawl.StaleTokenException;
import pawl.shedlock.PawlLockProvider;
import pawl.spring.JpaStore;

/**
 * Collects money from a bank into an account on a schedule. Run any number of instances.
 *
 * <p>ShedLock lets one instance run the task at a time, but a paused instance can outlast its lock.
 * The fence then refuses its write, which would overwrite a newer balance.
 *
 * <p>Install the jar as bindings/java/README.md describes, and run "pawl init" on the database. Set
 * LOCK_URL, BANK_URL, PGHOST, PGPORT, PGDATABASE and PGUSER, and run "mvn spring-boot:run".
 */
@SpringBootApplication
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "10m")
public class Shop {
  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }

  @Bean
  Client locks(@Value("${LOCK_URL}") String url) {
    return new Client(url);
  }

  @Bean
  LockProvider lockProvider(Client locks, EntityManagerFactory factory) {
    return new PawlLockProvider(locks, task -> List.of(JpaStore.of(factory)));
  }
}

@Entity
@Table(name = "accounts")
class Account {
  @Id long id;
  long balance;
}

@Component
class Collector {
  private final EntityManager entities;
  private final TransactionTemplate transactions;
  private final URL bank;

  Collector(
      EntityManager entities, TransactionTemplate transactions, @Value("${BANK_URL}") URL bank) {
    this.entities = entities;
    this.transactions = transactions;
    this.bank = bank;
  }

  @Scheduled(fixedDelay = 50)
  @SchedulerLock(name = "account:1", lockAtMostFor = "2s")
  public void collect() throws IOException {
    // The provider has sealed the database, so no earlier holder can write after this read.
    Grant lock = PawlLockProvider.currentLock();
    long balance = entities.find(Account.class, 1L).balance;

    // No transaction stays open during this slow call.
    long amount;
    try (var reply = bank.openStream()) {
      amount = Long.parseLong(new String(reply.readAllBytes()));
    }

    try {
      transactions.executeWithoutResult(
          status -> {
            entities.unwrap(Session.class).doWork(db -> Fences.fence(lock, db));
            entities.find(Account.class, 1L).balance = balance + amount;
          });
      System.out.println("credited " + amount);
    } catch (StaleTokenException stale) {
      System.out.println("refused " + amount + ": " + stale.getMessage());
    }
  }
}
