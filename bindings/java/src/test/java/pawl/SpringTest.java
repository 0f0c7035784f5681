package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceContext;
import jakarta.persistence.Table;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import org.hibernate.Session;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** {@code transfer} is the README's method. */
@EnabledIfEnvironmentVariable(named = "PAWL_TEST_FULL", matches = ".+")
@Timeout(300)
class SpringTest {
    @Entity
    @Table(name = "counter")
    static class Account {
        @Id int id;
        int n;

        void add(int amount) {
            n += amount;
        }
    }

    static class Bank {
        @PersistenceContext EntityManager entities;

        private final Client locks;
        private final TransactionTemplate transactions;

        Bank(Client locks, JpaTransactionManager manager) {
            this.locks = locks;
            this.transactions = new TransactionTemplate(manager);
        }

        @Transactional(propagation = Propagation.NEVER)
        public void transfer(int from, int to, int cents) throws InterruptedException {
            var patiently = new LockOptions().withTimeout(Duration.ofSeconds(30));
            try (Held lock = locks.acquireAll(List.of("account:" + from, "account:" + to), patiently)) {
                transactions.executeWithoutResult(status -> {
                    entities.unwrap(Session.class).doWork(db -> Fences.fence(lock, db));
                    entities.flush();
                    entities.clear();

                    entities.find(Account.class, from).add(-cents);
                    entities.find(Account.class, to).add(cents);
                });
            }
        }

        @Transactional
        public int balance(int id) {
            return entities.find(Account.class, id).n;
        }

        @Transactional
        public void increment(List<Grant> grants) {
            for (Grant lock : grants) {
                entities.unwrap(Session.class).doWork(db -> Fences.fence(lock, db));
            }
            entities.find(Account.class, 1).add(1);
        }
    }

    @EnableTransactionManagement
    static class Application {
        @Bean
        LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource pool) {
            var factory = new LocalContainerEntityManagerFactoryBean();
            factory.setDataSource(pool);
            factory.setManagedTypes(PersistenceManagedTypes.of(Account.class.getName()));
            factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
            return factory;
        }

        @Bean
        JpaTransactionManager transactionManager(EntityManagerFactory factory) {
            return new JpaTransactionManager(factory);
        }
    }

    private static AnnotationConfigApplicationContext start(Database database) {
        var context = new AnnotationConfigApplicationContext();
        context.registerBean(DataSource.class, () -> database.pool);
        context.registerBean(Client.class, () -> open("redis"));
        context.register(Application.class, Bank.class);
        context.refresh();
        return context;
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb"})
    void jpa(String dialect) throws Exception {
        try (var database = new Database(dialect);
             var context = start(database);
             var session = context.getBean(EntityManagerFactory.class).createEntityManager()
                     .unwrap(Session.class)) {
            database.check(new Database.Library() {
                public void install() {
                    session.doWork(Fences::install);
                }

                public void seal(Grant lock) {
                    session.doWork(db -> Fences.seal(lock, db));
                }

                public void fence(Grant lock) {
                    session.doWork(db -> Fences.fence(lock, db));
                }

                public void increment(List<Grant> locks) {
                    context.getBean(Bank.class).increment(locks);
                }
            });
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgresql", "mariadb"})
    void sessionFromBeforeTheLockLosesNoUpdate(String dialect) throws Exception {
        var threads = Executors.newFixedThreadPool(4);
        try (var database = new Database(dialect); var context = start(database)) {
            database.install();
            Bank bank = context.getBean(Bank.class);
            var factory = context.getBean(EntityManagerFactory.class);

            // As in a web request of Spring Boot, one session covers the check and the transfer.
            Callable<Void> transfer = () -> {
                try (var session = factory.createEntityManager()) {
                    TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
                    assertNotNull(session.find(Account.class, 1));
                    bank.transfer(1, 2, 1);
                } finally {
                    TransactionSynchronizationManager.unbindResource(factory);
                }
                return null;
            };

            for (var result : threads.invokeAll(Collections.nCopies(200, transfer))) result.get();
            assertEquals(List.of(-200, 200), List.of(bank.balance(1), bank.balance(2)));
        } finally {
            threads.shutdown();
        }
    }

    @Test
    void oneFlushWritesTheRowsOfTwoLocks() throws Exception {
        try (var database = new Database("postgresql"); var context = start(database)) {
            database.install();
            database.execute("SELECT pawl.protect('counter', expression => $$'account:' || id$$)");

            Bank bank = context.getBean(Bank.class);
            bank.transfer(2, 1, 5);
            assertEquals(List.of(5, -5), List.of(bank.balance(1), bank.balance(2)));
        }
    }
}
