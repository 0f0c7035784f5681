package pawl;

import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongConsumer;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/** Owns a C pointer, and frees it once the handle is closed and no call is using it. */
final class Handle {
  private static final int CLOSED = Integer.MIN_VALUE;

  final Threads.Blocking blocking;

  private final long pointer;
  private final LongConsumer free;
  private final Supplier<PawlException> closedError;

  /** The number of calls in progress, combined with the CLOSED bit. */
  private final AtomicInteger state = new AtomicInteger();

  Handle(
      long pointer,
      Threads.Blocking blocking,
      LongConsumer free,
      Supplier<PawlException> closedError) {
    this.blocking = blocking;
    this.pointer = pointer;
    this.free = free;
    this.closedError = closedError;
  }

  <T> T call(LongFunction<T> function) {
    return callNullable(
        open -> {
          if (open == 0) throw closedError.get();
          return function.apply(open);
        });
  }

  /** Calls the function with the pointer, or with 0 if the handle is closed. */
  <T> T callNullable(LongFunction<T> function) {
    if (state.getAndUpdate(n -> n < 0 ? n : n + 1) < 0) return function.apply(0);
    try {
      return function.apply(pointer);
    } finally {
      if (state.decrementAndGet() == CLOSED) free.accept(pointer);
    }
  }

  void run(LongConsumer action) {
    call(withoutResult(action));
  }

  void runNullable(LongConsumer action) {
    callNullable(withoutResult(action));
  }

  /** Like {@link #call} for a function that waits for a service. */
  <T> T callBlocking(LongFunction<T> function) {
    return callBlocking(Threads.QUEUE_MS, function);
  }

  <T> T callBlocking(long queueMs, LongFunction<T> function) {
    return blocking.call(queueMs, () -> call(function));
  }

  void runBlocking(LongConsumer action) {
    callBlocking(withoutResult(action));
  }

  void close() {
    if (state.getAndUpdate(calls -> calls | CLOSED) == 0) free.accept(pointer);
  }

  static LongFunction<Void> withoutResult(LongConsumer action) {
    return pointer -> {
      action.accept(pointer);
      return null;
    };
  }
}
