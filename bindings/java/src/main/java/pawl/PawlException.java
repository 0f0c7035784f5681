package pawl;

import java.util.Optional;

/** The base class of pawl's exceptions. It also reports internal errors. */
public class PawlException extends RuntimeException {
  private static final long serialVersionUID = 1;

  String name;
  String holder;
  LostReason reason;

  public PawlException(String message) {
    super(message);
  }

  /** Returns the name of the lock, if the call concerned one. */
  public Optional<String> name() {
    return Optional.ofNullable(name);
  }

  /** For a {@link LockBusyException}, describes the holder if it is known. */
  public Optional<String> holder() {
    return Optional.ofNullable(holder);
  }

  /** For a {@link LockLostException}, returns the reason, unless the lock was released. */
  public Optional<LostReason> reason() {
    return Optional.ofNullable(reason);
  }
}
