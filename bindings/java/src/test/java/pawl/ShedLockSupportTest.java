package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.time.Duration;
import java.util.Locale;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import pawl.shedlock.PawlLockProvider;

/** ShedLock's own tests. They sleep, and rely on leases of 2 seconds. */
@EnabledIfEnvironmentVariable(named = "PAWL_TEST_FULL", matches = ".+")
@Timeout(300)
class ShedLockSupportTest {
  abstract static class Suite extends AbstractExtensibleLockProviderIntegrationTest {
    private final Client client = open(getClass().getSimpleName().toLowerCase(Locale.ROOT));
    private final Client other = open(getClass().getSimpleName().toLowerCase(Locale.ROOT));

    Suite() {
      client.connect();
      other.connect();
    }

    @AfterEach
    void close() {
      client.close();
      other.close();
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
      return new PawlLockProvider(client);
    }

    @Override
    protected void assertLocked(String name) {
      assertTrue(other.tryAcquire(name).isEmpty());
    }

    /** The limit is below the lease of every lock that a test unlocks. */
    @Override
    protected void assertUnlocked(String name) {
      var limit = new LockOptions().withTimeout(Duration.ofSeconds(5));
      other.tryAcquire(name, limit).orElseThrow().close();
    }
  }

  @Nested
  class Mem extends Suite {}

  @Nested
  class File extends Suite {}

  @Nested
  class Redis extends Suite {}

  @Nested
  class Redlock extends Suite {}

  @Nested
  class Postgresql extends Suite {}

  @Nested
  class Mysql extends Suite {}

  @Nested
  class Etcd extends Suite {}
}
