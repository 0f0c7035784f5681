package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.sqlite.SQLiteDataSource;
import pawl.shedlock.PawlLockProvider;

/** The option withSeal on each form of locking. */
@Timeout(60)
class SealTest {
  private static final Duration DAY = Duration.ofDays(1);

  private final String name = uniqueName();
  private final Client client = open(privateService());
  private final List<String> steps = new ArrayList<>();
  private final Store recorder = lock -> steps.add("seal");

  private final SQLiteDataSource sqlite = new SQLiteDataSource();

  @TempDir Path directory;

  enum Form {
    SCOPE,
    ACQUIRE,
    TRY,
    TIMED_TRY,
    SLOT,
    TICKET,
    REENTRANT,
    ONCE,
    SHEDLOCK,
    LEAD
  }

  @BeforeEach
  void installFence() throws SQLException {
    if (!WINDOWS) return;
    sqlite.setUrl("jdbc:sqlite:" + directory.resolve("fence.db"));
    try (var db = sqlite.getConnection()) {
      Fences.install(db);
    }
  }

  /** Windows has no directory fences. */
  private Store realStore() {
    return WINDOWS ? Store.of(sqlite) : Store.of(directory);
  }

  @AfterEach
  void close() {
    client.close();
  }

  private void work() {
    steps.add("work");
  }

  /** Raises the fence to the lock's token, which the acquisition's next store then finds there. */
  private static Store twin(Store store) {
    return lock -> store.seal(grant(lock.name(), lock.token()));
  }

  private void workAndClose(Held lock) {
    work();
    lock.close();
  }

  private void lockAndWork(Form form, Store... stores) throws InterruptedException {
    var options = sealing(stores);
    switch (form) {
      case SCOPE -> client.runWithLock(name, options, lock -> work());
      case ACQUIRE -> workAndClose(client.acquire(name, options));
      case TRY -> workAndClose(client.tryAcquire(name, options).get());
      case TIMED_TRY -> workAndClose(client.tryAcquire(name, options.withTimeout(LONG)).get());
      case SLOT -> workAndClose(client.acquire(name, options.withSlots(2)));
      case TICKET -> {
        String ticket = client.acquire(name).detach(LONG);
        workAndClose(client.acquire(name, options.withTicket(ticket)));
      }
      case REENTRANT -> {
        client.reentrantLock(name, options).lock();
        work();
        client.reentrantLock(name).unlock();
      }
      case ONCE -> client.runOnce(name, DAY, Duration.ZERO, options, (lock, day) -> work());
      case SHEDLOCK -> {
        var provider = new PawlLockProvider(client, task -> List.of(stores));
        var limits = new LockConfiguration(Instant.now(), name, LONG, LONG);
        new DefaultLockingTaskExecutor(provider).executeWithLock((Runnable) this::work, limits);
      }
      case LEAD -> client.lead(name, options, lock -> work());
    }
  }

  @ParameterizedTest
  @EnumSource
  void tieReleasesTheLockAndTheNextGrantSealsBeforeItsWork(Form form) throws Exception {
    Store store = realStore();
    assertThrows(StaleTokenException.class, () -> lockAndWork(form, twin(store), store));
    assertEquals(List.of(), client.inspect());

    lockAndWork(form, store, recorder);
    assertEquals(List.of("seal", "work"), steps);
  }

  @ParameterizedTest
  @EnumSource(names = "LEAD", mode = EnumSource.Mode.EXCLUDE)
  void failureOrLossPreventsTheWork(Form form) {
    var timeout = new LockTimeoutException("the fence is busy, but the lock is not");
    var error =
        assertThrows(
            SealException.class,
            () ->
                lockAndWork(
                    form,
                    lock -> {
                      throw timeout;
                    }));
    assertSame(timeout, error.getCause());
    assertThrows(LockLostException.class, () -> lockAndWork(form, this::lose));
    assertEquals(List.of(), steps);
  }

  private void lose(Grant lock) {
    Testing.lose(client, lock.name());
  }

  @ParameterizedTest
  @EnumSource(names = {"SCOPE", "ACQUIRE", "ONCE", "LEAD"})
  void interruptDuringTheSealReleasesTheLock(Form form) {
    assertThrows(
        InterruptedException.class,
        () -> lockAndWork(form, lock -> Thread.currentThread().interrupt()));
    assertEquals(List.of(), client.inspect());
    assertEquals(List.of(), steps);
  }

  @Test
  void setSealsItsNamesInOrderInEachStore() throws Exception {
    var options = sealing(lock -> steps.add(lock.name())).withSeal(recorder);
    client.acquireAll(List.of("b", "a"), options).close();
    assertEquals(List.of("a", "b", "seal", "seal"), steps);
  }

  @Test
  void repeatedNameOrStoreIsSealedOnce() throws Exception {
    needsPosix("path locks");
    var names = List.of(directory + "/a", directory + "/a", directory + "/./a");
    try (var files = new Client("file:")) {
      files.acquireAll(names, sealing(recorder).withSeal(recorder)).close();
    }
    assertEquals(List.of("seal"), steps);
  }

  @Test
  void jobThatIsNotDueDoesNotSeal() throws Exception {
    while (client.runOnce(name, DAY, Duration.ZERO, sealing(recorder), (lock, day) -> {})) {
      steps.clear();
    }
    assertEquals(List.of(), steps);
  }

  @Test
  void reentrySealsOnceAndRefusesANewStore() {
    FencedLock outer = client.reentrantLock(name, sealing(recorder, realStore()));
    outer.lock();
    client.reentrantLock(name, sealing(realStore(), recorder)).lock();
    assertEquals(List.of("seal"), steps);

    FencedLock other = client.reentrantLock(name, sealing(lock -> {}));
    assertThrows(IllegalArgumentException.class, other::lock);
    outer.unlock();
    outer.unlock();
    assertEquals(List.of(), client.inspect());
  }

  @Test
  void leaderOutlastsAnOutageATieAndLosses() throws Exception {
    Store outage =
        lock -> {
          throw new SQLException("the connection was refused", "08001");
        };
    Store tie = twin(realStore());
    Store successor =
        lock -> {
          lose(lock);
          tie.seal(lock);
        };
    var terms = new ArrayDeque<>(List.of(outage, tie, successor, successor, recorder));
    try (var log = new Log(name)) {
      lockAndWork(Form.LEAD, lock -> terms.remove().seal(lock), realStore());
      assertEquals(1, log.count("WARNING the seal failed"));
    }
    assertEquals(List.of("seal", "work"), steps);
  }

  @Test
  void leaderEndsAfterThreeStaleSeals() {
    Store store = realStore();
    assertThrows(
        StaleTokenException.class, () -> lockAndWork(Form.LEAD, recorder, twin(store), store));
    assertEquals(List.of("seal", "seal", "seal"), steps);
  }

  @Test
  void leaderEndsAfterAMistake() throws Exception {
    try (var database = new Database("sqlite");
        var db = database.pool.getConnection()) {
      assertThrows(IllegalArgumentException.class, () -> lockAndWork(Form.LEAD, Store.of(db)));
      assertThrows(UnsafeException.class, () -> lockAndWork(Form.LEAD, Store.of(database.pool)));
    }
    assertThrows(
        SealException.class,
        () ->
            lockAndWork(
                Form.LEAD,
                lock -> {
                  throw new SQLException("wrong password", "28P01");
                }));
  }

  @Test
  void asynchronousFormsAreRefused() {
    assertInstanceOf(
        IllegalArgumentException.class, failureOf(client.acquireAsync(name, sealing(recorder))));
    assertInstanceOf(
        IllegalArgumentException.class,
        failureOf(client.withLockAsync(name, sealing(recorder), lock -> fail())));
  }

  @Test
  void sharedLocksAreRefused() throws Exception {
    assertInvalid("shared", () -> client.acquire(name, sealing(recorder).withSharedMode()));
    try (Held reader = client.acquire(name, new LockOptions().withSharedMode());
        var database = new Database("sqlite");
        var db = database.pool.getConnection()) {
      for (Grant lock : List.of(reader, reader.grant(name))) {
        assertInvalid("shared", () -> Store.of(db).seal(lock));
        assertInvalid("shared", () -> Fences.fence(lock, db));
        assertInvalid("shared", () -> Fences.replace(lock, new byte[0], directory.resolve("f")));
      }
    }
  }

  @Test
  void grantNeedsItsService() {
    assertInvalid("UNKNOWN_BACKEND", () -> Grant.of(name, 1, null));
    assertInvalid("UNKNOWN_BACKEND", () -> Grant.of(name, 1, ""));
  }
}
