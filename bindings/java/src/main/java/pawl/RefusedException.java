package pawl;

/** A fence refused a token that is stale, invalid or local. */
public class RefusedException extends PawlException {
  private static final long serialVersionUID = 1;

  public RefusedException(String message) {
    super(message);
  }
}
