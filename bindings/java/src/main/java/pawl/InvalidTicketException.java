package pawl;

/** The ticket has been used, has expired, or its lock was broken. Nothing has changed. */
public class InvalidTicketException extends PawlException {
  private static final long serialVersionUID = 1;

  public InvalidTicketException(String message) {
    super(message);
  }
}
