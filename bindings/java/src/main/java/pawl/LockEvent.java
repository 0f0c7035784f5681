package pawl;

import java.lang.System.Logger.Level;
import java.util.Optional;

/**
 * An event that pawl logs, and passes to {@link ClientOptions#withListener}.
 *
 * @param name the name of the lock
 * @param token its fencing token, or 0 if it has not been granted
 * @param reason present for {@link Type#LOST}
 * @param message the text of the log record, which begins with the name
 */
public record LockEvent(
    Type type, String name, long token, Optional<LostReason> reason, String message) {

  /** What happened. */
  public enum Type {
    /** The lock was acquired. Logged at DEBUG. */
    GRANTED(Level.DEBUG),
    /** The lock was released. Logged at DEBUG. */
    RELEASED(Level.DEBUG),
    /** The lock was lost. Logged at WARNING. */
    LOST(Level.WARNING),
    /** A request failed and will be retried. Logged at WARNING. */
    DEGRADED(Level.WARNING),
    /** The service replies again. Logged at INFO. */
    RECOVERED(Level.INFO),
    /** A renewal started more than a third of the TTL late. Logged at WARNING. */
    RENEWAL_LATE(Level.WARNING),
    /** Another problem, such as a TTL that the service raised. Logged at WARNING. */
    WARNING(Level.WARNING);

    final Level level;

    Type(Level level) {
      this.level = level;
    }
  }
}
