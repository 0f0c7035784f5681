package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

@Timeout(120)
class GuardTest {
    private final String name = uniqueName();
    private final Grant earlier = Grant.of(name, 1);
    private final Grant later = Grant.of(name, 2);

    @TempDir Path directory;

    @ParameterizedTest
    @ValueSource(strings = {"dir:", "mem", "redis", "postgresql", "etcd"})
    void refusesEarlierHolders(String store) {
        byte[] data = {0, -1, 7};
        var guard = new Guard(store.endsWith(":") ? store + directory + "/store" : url(store));
        guard.seal(name, earlier);
        assertTrue(guard.get(name).isEmpty());
        assertTrue(guard.get(uniqueName()).isEmpty());

        guard.put(name, later, data);
        assertThrows(StaleTokenException.class, () -> guard.put(name, earlier, new byte[0]));
        assertThrows(WrongLockException.class, () -> guard.seal(name, Grant.of("other", 3)));
        assertThrows(BadTokenException.class, () -> guard.seal(name, Grant.of(name, 0)));
        assertArrayEquals(data, guard.get(name).orElseThrow());

        guard.close();
        guard.close();
        assertThrows(ClosedException.class, () -> guard.get(name));
    }

    @Test
    void appliesTheRuleAndTheWriter() {
        var options = new GuardOptions().withRule(GuardOptions.Rule.GT).withWriter("billing");
        try (var guard = new Guard(url("mem"), options)) {
            guard.put(name, earlier, new byte[0]);
            var stale = assertThrows(
                    StaleTokenException.class, () -> guard.put(name, earlier, new byte[0]));
            assertEquals(name, stale.name().orElseThrow());
            assertTrue(stale.getMessage().contains("billing"), stale.getMessage());
        }
    }

    @Test
    void refusesLocalLockAfterServerLock() {
        try (var guard = new Guard(url("postgresql"))) {
            guard.put(name, Grant.of(name, 1, "redis"), new byte[0]);
            assertThrows(WrongLockException.class,
                    () -> guard.put(name, Grant.of(name, 2, "file"), new byte[0]));
        }
    }

    @Test
    void runsOnlyTheActionOfTheCurrentHolder() throws Exception {
        Path file = directory.resolve("data");
        try (var guard = new Guard("dir:" + directory + "/store")) {
            guard.run(name, later, () -> Files.createFile(file));
            assertThrows(StaleTokenException.class,
                    () -> guard.run(name, earlier, () -> Files.delete(file)));
        }
        assertTrue(Files.exists(file));
    }
}
