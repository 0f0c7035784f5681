package pawl;

/** The base class of pawl's exceptions. It also reports internal errors. */
public class PawlException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public PawlException(String message) {
        super(message);
    }
}
