package pawl;

/** A fence or guard refused a token that is stale, invalid or from another lock. */
public class GuardException extends PawlException {
    private static final long serialVersionUID = 1;

    public GuardException(String message) {
        super(message);
    }
}
