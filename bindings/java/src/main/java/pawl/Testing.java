package pawl;

/**
 * Faults for an application's tests. They need a client for mem:, and throw {@link
 * UnsupportedOperationException} otherwise. A fault affects all clients with the same URL, so give
 * each test its own "mem:NAME".
 */
public final class Testing {
  private Testing() {}

  /**
   * Takes the lock from its holders and frees it. They see the loss when this call returns.
   *
   * @throws IllegalArgumentException if nobody holds the lock
   */
  public static void lose(Client client, String name) {
    byte[] lock = Native.encodeName(name);
    client.handle.runBlocking(pointer -> Native.simulate(pointer, Native.FAULT_LOSS, lock));
  }

  /** Starts or ends an outage of the service. */
  public static void setReachable(Client client, boolean reachable) {
    int fault = reachable ? Native.FAULT_RECOVERY : Native.FAULT_OUTAGE;
    client.handle.callBlocking(
        Native.FOREVER, Handle.withoutResult(pointer -> Native.simulate(pointer, fault, null)));
  }
}
