package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CancellationException;

/** The functions of libpawl, which its headers describe, and their conversions. */
final class Native {
    static final int MAX_NAME_BYTES = 512;
    static final int MAX_NAMES = 16;
    static final long FOREVER = Long.MAX_VALUE;

    static final int GRANTED = 1;
    static final int FAILED = 2;
    static final int LOST = 3;
    static final int RELEASED = 6;
    static final int CLOSED = 13;

    // The kinds of text that generate() returns.
    static final int FENCE_SQL = 0;
    static final int SEAL_SQL = 1;
    static final int FENCE_LUA = 2;

    private static boolean loaded;

    record Event(int type, long id, int code, String message) {}

    private Native() {}

    static synchronized void load() {
        if (!loaded) Loader.load();
        loaded = true;
    }

    /** Returns NUL-terminated UTF-8. Refuses text that the conversion would change. */
    static byte[] encode(String text) {
        byte[] bytes = text.getBytes(UTF_8);
        if (text.indexOf(0) >= 0 || !new String(bytes, UTF_8).equals(text)) {
            throw new IllegalArgumentException(
                    "a name, label, URL or script must not contain NUL or an unpaired surrogate");
        }
        return Arrays.copyOf(bytes, bytes.length + 1);
    }

    static byte[] encodeName(String name) {
        byte[] bytes = encode(name);
        if (name.isEmpty() || bytes.length - 1 > MAX_NAME_BYTES) {
            throw new IllegalArgumentException(
                    "a name or label is empty or longer than " + MAX_NAME_BYTES + " bytes");
        }
        return bytes;
    }

    /** Returns null if the service is unknown. */
    static byte[] encodeService(Grant grant) {
        return grant.service().map(Native::encodeName).orElse(null);
    }

    static long millis(Duration duration) {
        if (duration.isNegative()) {
            throw new IllegalArgumentException("a duration must not be negative: " + duration);
        }
        if (duration.getSeconds() >= FOREVER / 1000) return FOREVER;
        return duration.plusNanos(999_999).toMillis();
    }

    static long positiveMillis(Duration duration) {
        if (duration.isZero()) throw new IllegalArgumentException("the duration must not be zero");
        return millis(duration);
    }

    /** Converts a PAWL_E* or PAWL_G* code. Their values are stable. */
    static RuntimeException exception(int code, String message) {
        return switch (code) {
            case 1 -> new LockBusyException(message);
            case 2 -> new LockTimeoutException(message);
            case 3 -> new CancellationException(message);
            case 4 -> new LockLostException(message);
            case 5 -> new UnreachableException(message);
            case 6 -> new DeniedException(message);
            case 7 -> new UnsafeException(message);
            case 8 -> new IllegalArgumentException(message);
            case 9 -> new UnsupportedOperationException(message);
            case 11 -> new OverloadedException(message);
            case 12 -> new ClosedException(message);
            case 14 -> new SkippedException(message);
            case 101 -> new StaleTokenException(message);
            case 102 -> new WrongLockException(message);
            case 103, 105 -> new BadTokenException(message);
            default -> new PawlException(message);
        };
    }

    /** Called from C. */
    private static void fail(int code, String message) {
        throw exception(code, message);
    }

    static native long open(byte[] url, long ttlMs, long marginMs, int maxPending, byte[] label,
            boolean forCorrectness, boolean guarded);
    static native void connect(long client);
    static native void shutdown(long client);
    static native void freeClient(long client);
    static native Event nextEvent(long client);
    static native boolean usesLease(long client);
    static native String service(long client);
    static native void inspect(long client, byte[] name, List<Entry> entries);
    static native int metrics(byte[] buffer);

    // These two return false if the result will arrive as an event.
    static native boolean acquire(long client, byte[][] names, long waitMs, long ttlMs,
            long maxHoldMs, boolean shared, int slots, boolean fixed, byte[] label, long id,
            long budgetMs, long[] lock);
    static native boolean release(long lock, long budgetMs);

    static native void freeLock(long lock);
    static native long token(long lock, int index);
    static native String name(long lock, int index);
    static native int slot(long lock);
    static native boolean isHeld(long lock);
    static native long remaining(long lock);
    static native void verify(long lock);
    static native void extend(long lock, long ttlMs);
    static native void releaseAfter(long lock, long delayMs);

    static native byte[] period(long client, long periodMs, long offsetMs);
    static native String periodId(byte[] period);
    static native boolean isPeriodDone(long lock, byte[] period);
    static native void commitPeriod(long lock, byte[] period);

    static native long openGuard(byte[] url, long waitMs);
    static native void freeGuard(long guard);
    static native void put(
            long guard, byte[] resource, byte[] lock, long token, byte[] service, byte[] data);
    static native void seal(long guard, byte[] resource, byte[] lock, long token, byte[] service);
    static native void enter(long guard, byte[] resource, byte[] lock, long token, byte[] service);
    static native void leave(long guard);
    static native byte[] get(long guard, byte[] resource);

    static native String[] generate(
            int kind, byte[] dialectOrScript, byte[] lock, long token, byte[] service);
    static native String[] installSql(byte[] dialect);
    static native void classify(byte[] messages); // throws the refusal, if there is one
}
