package pawl;

/** The token is out of range or too far ahead, or a write to a protected table had no fence. */
public class BadTokenException extends RefusedException {
  private static final long serialVersionUID = 1;

  public BadTokenException(String message) {
    super(message);
  }
}
