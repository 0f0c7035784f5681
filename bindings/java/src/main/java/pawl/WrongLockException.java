package pawl;

/** The lock is local, but a server's lock has raised its fence. */
public class WrongLockException extends RefusedException {
  private static final long serialVersionUID = 1;

  public WrongLockException(String message) {
    super(message);
  }
}
