package pawl;

/** The acquisition would block for a scope of its own thread, which cannot end first. */
public class DeadlockException extends PawlException {
  private static final long serialVersionUID = 1;

  public DeadlockException(String message) {
    super(message);
  }
}
