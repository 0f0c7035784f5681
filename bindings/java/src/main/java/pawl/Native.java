package pawl;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.regex.Pattern;

/** The functions of libpawl, which its headers describe, and their conversions. */
final class Native {
  private static final Pattern ADVISES_COMMAND =
      Pattern.compile("\\bpawl (doctor|fence reset|init|run --|token|who)");
  private static final Pattern PASSWORD =
      Pattern.compile(
          "(?i)[:/]/[^/:]*:[^@]*@|@(tcp\\(|unix\\(|/)|(^|[^\\w-])(ssl)?(password|pwd)\\s?=");
  private static final Pattern UNPRINTABLE =
      Pattern.compile("[\\p{Cc}\\x{61c}\\x{200e}\\x{200f}\\x{2028}-\\x{202e}\\x{2066}-\\x{2069}]");

  static final int MAX_NAME_BYTES = 512;
  static final int MAX_NAMES = 256;
  static final long FOREVER = Long.MAX_VALUE;

  static final int GRANTED = 1;
  static final int FAILED = 2;
  static final int LOST = 3;
  static final int DEGRADED = 4;
  static final int RECOVERED = 5;
  static final int RELEASED = 6;
  static final int RENEWAL_LATE = 9;
  static final int WARNING = 10;
  static final int CLOSED = 13;
  static final int DENIED = 14;

  static final int ELOST = 4;

  static final int FAULT_LOSS = 1;
  static final int FAULT_OUTAGE = 2;
  static final int FAULT_RECOVERY = 3;

  // The kinds of text that generate() returns.
  static final int FENCE_SQL = 0;
  static final int SEAL_SQL = 1;
  static final int FENCE_LUA = 2;
  static final int SEAL_LUA = 3;

  private static boolean loaded;

  /** The strings are null for a successful grant or release. */
  record Event(
      int type,
      long id,
      long token,
      int code,
      String name,
      String message,
      String holder,
      int reason) {
    RuntimeException error() {
      return code == 0 ? null : exception(code, name, message, holder, reason);
    }
  }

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
          "text for pawl must not contain NUL or an unpaired surrogate");
    }
    return Arrays.copyOf(bytes, bytes.length + 1);
  }

  static byte[] encodeName(String name) {
    byte[] bytes = encode(name);
    if (name.isEmpty() || bytes.length - 1 > MAX_NAME_BYTES) {
      throw new IllegalArgumentException(
          "a name, label or ticket is empty or longer than " + MAX_NAME_BYTES + " bytes");
    }
    return bytes;
  }

  /** Only a path of the default file system has a File. */
  static byte[] encode(Path path) {
    return encode(path.toFile().getAbsolutePath());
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

  /** Composes a message. The name may be a misplaced connection string, or a user's input. */
  static String about(String name, String text) {
    if (ADVISES_COMMAND.matcher(text).find() && !text.contains("binding's install")) {
      text +=
          " (this jar does not contain the pawl command; get it from a release archive, or with"
              + " pip install pawl-lock)";
    }
    if (PASSWORD.matcher(name).find()) name = "***";
    String message = name.isEmpty() ? text : "lock \"" + name + "\": " + text;
    return UNPRINTABLE.matcher(message).replaceAll("?");
  }

  /** Converts a PAWL_E* code. Their values are stable. Unknown strings are empty. */
  static RuntimeException exception(int code, String name, String text, String holder, int reason) {
    String message = about(name, text);
    RuntimeException result =
        switch (code) {
          case 1 -> new LockBusyException(message);
          case 2 -> new LockTimeoutException(message);
          case 3 -> new CancellationException(message);
          case ELOST -> new LockLostException(message);
          case 5 -> new UnreachableException(message);
          case 6 -> new DeniedException(message);
          case 7 -> new UnsafeException(message);
          case 8 -> new IllegalArgumentException(message);
          case 9 -> new UnsupportedOperationException(message);
          case 11 -> new OverloadedException(message);
          case 12 -> new ClosedException(message);
          case 14 -> new SkippedException(message);
          case 15 -> new DeadlockException(message);
          case 16 -> new InvalidTicketException(message);
          case 101 -> new StaleTokenException(message);
          case 102 -> new WrongLockException(message);
          case 103, 104 -> new BadTokenException(message);
          default -> new PawlException(message);
        };

    if (result instanceof PawlException error) {
      if (!name.isEmpty()) error.name = name;
      if (!holder.isEmpty()) error.holder = holder;
      if (code == ELOST && reason >= 0) error.reason = LostReason.values()[reason];
    }
    return result;
  }

  /** Called from C. */
  private static void fail(int code, String name, String text, String holder, int reason) {
    throw exception(code, name, text, holder, reason);
  }

  static native long open(
      byte[] url,
      long ttlMs,
      long marginMs,
      int maxPending,
      byte[] label,
      boolean forCorrectness,
      boolean fenced,
      byte[] password);

  static native void setPassword(long client, byte[] password); // null keeps the last one

  static native void connect(long client);

  static native void shutdown(long client);

  static native void freeClient(long client);

  static native Event nextEvent(long client, boolean repeat); // or the last, after a pause

  static native String backend(long client);

  static native void inspect(long client, byte[] name, List<Entry> entries);

  static native Client.BreakResult breakLock(long client, byte[] name, boolean immediate);

  static native void simulate(long client, int fault, byte[] name);

  static native int metrics(byte[] buffer);

  // These two return false if the result will arrive as an event.
  static native boolean acquire(
      long client,
      byte[][] names,
      long waitMs,
      long ttlMs,
      long maxHoldMs,
      boolean shared,
      int slots,
      boolean fixed,
      byte[] label,
      byte[] ticket,
      long enclosing,
      long id,
      long budgetMs,
      long[] lock);

  static native boolean release(long lock, long budgetMs);

  static native void freeLock(long lock);

  static native long token(long lock, int index);

  static native String name(long lock, int index);

  static native int slot(long lock);

  static native boolean isHeld(long lock);

  static native void explain(long lock);

  static native long remaining(long lock);

  static native void verify(long lock);

  static native void extend(long lock, long ttlMs);

  static native void releaseAfter(long lock, long delayMs);

  static native String detach(long lock, long ttlMs);

  static native byte[] period(long client, byte[] name, long periodMs, long offsetMs);

  static native String periodId(byte[] period);

  static native boolean isPeriodDone(long lock, byte[] period);

  static native void commitPeriod(long lock, byte[] period);

  static native long openDraft(
      byte[] path, byte[] lock, long token, byte[] backend, boolean singleUse);

  static native void writeDraft(long draft, byte[] lock, byte[] content);

  static native void publishDraft(long draft, byte[] lock);

  static native void closeDraft(long draft);

  static native long newSealId();

  // A seal is strict unless its id is 0.
  static native void sealDirectory(
      byte[] path, byte[] lock, long token, byte[] backend, long sealId);

  static native String[] generate(
      int kind, byte[] dialectOrScript, byte[] lock, long token, byte[] backend, long sealId);

  static native String[] installSql(byte[] dialect);

  static native void classify(byte[] messages, byte[] lock); // throws the refusal, if any
}
