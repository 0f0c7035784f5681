package pawl;

/** The lock is no longer held, so another holder may have acquired it. */
public class LockLostException extends PawlException {
  private static final long serialVersionUID = 1;

  public LockLostException(String message) {
    super(message);
  }
}
