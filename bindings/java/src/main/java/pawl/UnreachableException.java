package pawl;

/** The service did not reply in time. The outcome of a write is unknown. */
public class UnreachableException extends PawlException {
  private static final long serialVersionUID = 1;

  public UnreachableException(String message) {
    super(message);
  }
}
