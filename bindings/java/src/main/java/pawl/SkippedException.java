package pawl;

/** {@link Client#runOnce} dropped a call that no other host has run. */
public class SkippedException extends PawlException {
    private static final long serialVersionUID = 1;

    public SkippedException(String message) {
        super(message);
    }
}
