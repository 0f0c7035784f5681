package pawl;

/** The client has too many acquisitions in progress. */
public class OverloadedException extends PawlException {
  private static final long serialVersionUID = 1;

  public OverloadedException(String message) {
    super(message);
  }
}
