package pawl;

/** The client is closed. */
public class ClosedException extends PawlException {
  private static final long serialVersionUID = 1;

  public ClosedException(String message) {
    super(message);
  }
}
