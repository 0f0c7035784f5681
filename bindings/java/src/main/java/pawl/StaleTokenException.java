package pawl;

/**
 * A later holder, or another one with the same token, has raised the fence. Roll back. To try
 * again, acquire the lock again and read again.
 */
public class StaleTokenException extends RefusedException {
  private static final long serialVersionUID = 1;

  public StaleTokenException(String message) {
    super(message);
  }
}
