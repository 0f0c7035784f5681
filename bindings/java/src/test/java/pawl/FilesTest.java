package pawl;

import static org.junit.jupiter.api.Assertions.*;
import static pawl.Services.*;

import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(120)
class FilesTest {
    private final String name = uniqueName();
    private final Grant earlier = Grant.of(name, 1);
    private final Grant later = Grant.of(name, 2);

    @TempDir Path directory;

    @Test
    void refusesEarlierHolders() throws Exception {
        Path draft = Files.writeString(directory.resolve("draft"), "new");
        Path file = directory.resolve("file");
        Fences.seal(later, directory);
        assertThrows(StaleTokenException.class, () -> Fences.replace(earlier, draft, file));

        Fences.replace(later, draft, file);
        Files.writeString(draft, "again");
        assertThrows(StaleTokenException.class, () -> Fences.replace(later, draft, file, true));
        assertEquals("new", Files.readString(file));
    }

    @Test
    void refusesLocalTokensAfterThoseOfAServer() {
        Fences.seal(Grant.of(name, 1, "redis"), directory);
        assertThrows(WrongLockException.class,
                () -> Fences.seal(Grant.of(name, 2, "file"), directory));
    }
}
