package pawl;

/** Another holder has the lock. */
public class LockBusyException extends PawlException {
  private static final long serialVersionUID = 1;

  public LockBusyException(String message) {
    super(message);
  }
}
