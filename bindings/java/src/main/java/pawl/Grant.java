package pawl;

/** A lock name and its fencing token. Every {@link Held} lock is a grant. */
public interface Grant {
  /** The backend of a token that came from elsewhere, such as an HTTP header. */
  String UNKNOWN_BACKEND = "unknown";

  /** Returns the name of the lock. */
  String name();

  /** Returns the token, from 1 to 2^53-1. It exceeds all earlier tokens for this name. */
  long token();

  /**
   * Returns the lock's backend, such as "redis", or {@link #UNKNOWN_BACKEND}. A fence that a
   * server's lock has raised refuses the tokens of "file" and "mem".
   */
  String backend();

  /** Creates a grant, for example from a request's headers. The service must not be empty. */
  static Grant of(String name, long token, String backend) {
    return new Claim(name, token, backend, false, 0);
  }

  /**
   * Returns the lock of the "pawl run" that started this program.
   *
   * @throws IllegalStateException if PAWL_NAME, PAWL_TOKEN or PAWL_BACKEND is missing or invalid
   */
  static Grant fromEnv() {
    return fromEnv(variable("PAWL_NAME"));
  }

  /** Like {@link #fromEnv()}, but selects one of the locks of "pawl run --also". */
  static Grant fromEnv(String name) {
    String suffix = "";
    for (int next = 2; !variable("PAWL_NAME" + suffix).equals(name); next++) {
      suffix = "_" + next;
      if (System.getenv("PAWL_NAME" + suffix) == null) {
        throw new IllegalStateException(
            Native.about(name, "pawl run does not hold it; add it with --also"));
      }
    }

    String token = variable("PAWL_TOKEN" + suffix);
    if (!token.matches("[0-9]{1,16}")) {
      throw new IllegalStateException("PAWL_TOKEN" + suffix + " is not a token: " + token);
    }
    return of(name, Long.parseLong(token), variable("PAWL_BACKEND"));
  }

  private static String variable(String name) {
    String value = System.getenv(name);
    if (value != null && !value.isEmpty()) return value;
    throw new IllegalStateException(name + " is not set; start this program with pawl run");
  }
}
