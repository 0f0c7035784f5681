package pawl;

/** A later holder has raised the fence or used the resource. */
public class StaleTokenException extends RefusedException {
    private static final long serialVersionUID = 1;

    public StaleTokenException(String message) {
        super(message);
    }
}
