package pawl;

/** Why a lock was lost. */
public enum LostReason {
  // The order is that of enum pawl_lost_reason.

  /** No renewal was confirmed in time, or a fixed lease has ended. */
  EXPIRED,
  /** The service no longer lists this client as the holder. */
  REVOKED,
  /** The connection that held the lock was closed. */
  SESSION,
  /** The time of {@link LockOptions#withMaxHold} has passed. */
  MAX_HOLD,
  /** The client was closed. */
  CLOSED
}
