package pawl;

/** A store failed during an acquisition's seal. The cause is its error. The lock is released. */
public class SealException extends PawlException {
  private static final long serialVersionUID = 1;

  public SealException(String message) {
    super(message);
  }
}
