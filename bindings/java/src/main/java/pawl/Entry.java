package pawl;

/**
 * A holder or waiter. Unknown values are empty or 0.
 *
 * @param sinceMillis when it acquired the lock or began to wait, in milliseconds since 1970
 * @param remainingMillis the rest of its lease
 * @param position its place in the queue, starting at 1, or 0 for a holder or a delayed break
 * @param detached whether the lock is held for a ticket; the entry then describes who detached it
 */
public record Entry(
    String name,
    String label,
    String host,
    String user,
    String command,
    long pid,
    long token,
    long sinceMillis,
    long remainingMillis,
    boolean held,
    boolean shared,
    int position,
    boolean detached) {}
