package pawl.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.EntityNotFoundException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import org.hibernate.Session;
import org.hibernate.UnresolvableObjectException;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.spi.EventSource;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import pawl.Grant;
import pawl.Store;

/**
 * The {@link Store} of a Spring application that uses JPA with Hibernate.
 *
 * <p>By default, Spring Boot keeps one session and its connection for a whole web request. This
 * store seals on that connection, because requests that need a second one can exhaust the pool. It
 * then refreshes the session's entities, and detaches those whose rows have been deleted. A session
 * with unsaved changes causes an {@link IllegalArgumentException}, and keeps them.
 */
public final class JpaStore {
  private JpaStore() {}

  /** Returns a store that all threads can share. */
  public static Store of(EntityManagerFactory factory) {
    return new Sessions(Objects.requireNonNull(factory));
  }

  private record Sessions(EntityManagerFactory factory) implements Store {
    @Override
    public void seal(Grant lock) {
      EntityManager bound = EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
      try (EntityManager own = bound == null ? factory.createEntityManager() : null) {
        sealSession(lock, (bound == null ? own : bound).unwrap(Session.class));
      }
    }
  }

  private static void sealSession(Grant lock, Session session) {
    if (TransactionSynchronizationManager.isActualTransactionActive()) {
      // Only a test's transaction passes, and its entities have no other writer.
      session.doWork(db -> Store.of(db).seal(lock));
      return;
    }
    if (session.isJoinedToTransaction() || session.isDirty()) {
      throw new IllegalArgumentException(
          "lock \""
              + lock.name()
              + "\": the JPA session has "
              + "unsaved changes or a transaction; commit first, or change entities after "
              + "you lock");
    }

    session.doWork(JpaStore::endReads);
    session.doWork(db -> Store.of(db).seal(lock));
    refresh(session);
    session.doWork(JpaStore::endReads);
  }

  /** If the pool disables autocommit, a read begins a transaction that nobody manages. */
  private static void endReads(Connection db) throws SQLException {
    if (!db.getAutoCommit()) db.commit();
  }

  /**
   * Hibernate ignores changes to a detached entity, so each one whose row exists must stay in the
   * session. That rules out clear(). JPA's refresh and detach follow the mapping's cascades, so a
   * deleted child would take its parent with it. Hibernate's SPI can handle one entity at a time.
   */
  private static void refresh(EntityManager entities) {
    var session = (EventSource) entities.unwrap(SessionImplementor.class);
    var context = session.getPersistenceContext();
    var deleted = new ArrayList<Object>();
    for (var entry : context.reentrantSafeEntityEntries()) {
      // Hibernate asks whether to refresh the entity, and then each target of a cascade.
      var isFirst = new AtomicBoolean(true);
      try {
        session.refresh(null, entry.getKey(), entity -> isFirst.getAndSet(false));
      } catch (EntityNotFoundException | UnresolvableObjectException missing) {
        deleted.add(entry.getKey());
      }
    }
    deleted.forEach(context::removeEntry);
  }
}
