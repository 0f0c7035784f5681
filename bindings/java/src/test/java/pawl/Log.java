package pawl;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import java.util.logging.Logger;

/** Collects pawl's log records about one lock, as "LEVEL text". */
final class Log extends Handler implements AutoCloseable {
  final List<String> lines = new CopyOnWriteArrayList<>();

  /** Blocks the logging thread until it is complete. */
  volatile CompletableFuture<Void> writable = CompletableFuture.completedFuture(null);

  private final Logger logger = Logger.getLogger("pawl");
  private final String prefix;

  Log(String name) {
    prefix = "lock \"" + name + "\": ";
    logger.setLevel(Level.ALL);
    logger.setUseParentHandlers(false);
    logger.addHandler(this);
  }

  long count(String start) {
    return lines.stream().filter(line -> line.startsWith(start)).count();
  }

  @Override
  public void publish(LogRecord record) {
    if (!record.getMessage().startsWith(prefix)) return;
    writable.join();
    lines.add(record.getLevel() + " " + record.getMessage().substring(prefix.length()));
  }

  @Override
  public void flush() {}

  @Override
  public void close() {
    logger.removeHandler(this);
    logger.setUseParentHandlers(true);
    logger.setLevel(null);
  }
}
