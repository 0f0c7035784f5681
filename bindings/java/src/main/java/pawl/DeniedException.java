package pawl;

/** The service or the file system denied access. */
public class DeniedException extends PawlException {
  private static final long serialVersionUID = 1;

  public DeniedException(String message) {
    super(message);
  }
}
