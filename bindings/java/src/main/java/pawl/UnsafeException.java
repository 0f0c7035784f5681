package pawl;

/** The configuration cannot provide the required guarantee. */
public class UnsafeException extends PawlException {
  private static final long serialVersionUID = 1;

  public UnsafeException(String message) {
    super(message);
  }
}
