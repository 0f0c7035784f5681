package pawl;

/** The client or guard is closed. */
public class ClosedException extends PawlException {
    private static final long serialVersionUID = 1;

    public ClosedException(String message) {
        super(message);
    }
}
