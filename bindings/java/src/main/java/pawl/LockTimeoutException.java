package pawl;

/** The lock or fence stayed busy until the timeout. */
public class LockTimeoutException extends LockBusyException {
  private static final long serialVersionUID = 1;

  public LockTimeoutException(String message) {
    super(message);
  }
}
