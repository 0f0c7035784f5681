package pawl;

import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongConsumer;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/** Owns a C pointer, and frees it once the handle is closed and no call is using it. */
final class Handle {
    private static final int CLOSED = Integer.MIN_VALUE;

    private final long pointer;
    private final LongConsumer free;
    private final Supplier<PawlException> closedError;

    /** The number of calls in progress, combined with the CLOSED bit. */
    private final AtomicInteger state = new AtomicInteger();

    Handle(long pointer, LongConsumer free, Supplier<PawlException> closedError) {
        this.pointer = pointer;
        this.free = free;
        this.closedError = closedError;
    }

    <T> T call(LongFunction<T> function) {
        if (!enter()) throw closedError.get();
        try {
            return function.apply(pointer);
        } finally {
            leave();
        }
    }

    <T> T callOrElse(LongFunction<T> function, T ifClosed) {
        if (!enter()) return ifClosed;
        try {
            return function.apply(pointer);
        } finally {
            leave();
        }
    }

    void run(LongConsumer action) {
        if (!enter()) throw closedError.get();
        try {
            action.accept(pointer);
        } finally {
            leave();
        }
    }

    /** Like {@link #call} for a function that waits for a service. */
    <T> T callBlocking(LongFunction<T> function) {
        return Threads.block(() -> call(function));
    }

    void runBlocking(LongConsumer action) {
        Threads.block(() -> {
            run(action);
            return null;
        });
    }

    /** Calls the function with the pointer, or with 0 if the handle is closed. */
    void runNullable(LongConsumer action) {
        boolean entered = enter();
        try {
            action.accept(entered ? pointer : 0);
        } finally {
            if (entered) leave();
        }
    }

    void close() {
        if (state.getAndUpdate(calls -> calls | CLOSED) == 0) free.accept(pointer);
    }

    private boolean enter() {
        return state.getAndUpdate(calls -> calls < 0 ? calls : calls + 1) >= 0;
    }

    private void leave() {
        if (state.decrementAndGet() == CLOSED) free.accept(pointer);
    }
}
