package pawl;

/** {@link Client#runOnce} began more than a period ago, or a later period is done. */
public class SkippedException extends PawlException {
  private static final long serialVersionUID = 1;

  public SkippedException(String message) {
    super(message);
  }
}
