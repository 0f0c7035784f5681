package pawl;

import java.util.function.Consumer;

/** Immutable settings. T is the subclass. */
abstract class Options<T> implements Cloneable {
  @SuppressWarnings("unchecked")
  final T with(Consumer<T> change) {
    try {
      T copy = (T) clone();
      change.accept(copy);
      return copy;
    } catch (CloneNotSupportedException impossible) {
      throw new AssertionError(impossible);
    }
  }
}
