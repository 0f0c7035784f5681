package pawl;

import java.sql.SQLException;
import java.util.Comparator;
import java.util.List;

/**
 * The grant of one name, with what only pawl needs to know about it.
 *
 * @param sealId the positive number of the acquisition that seals strictly, or 0
 */
record Claim(String name, long token, String backend, boolean shared, long sealId)
    implements Grant {
  /** What this thread's acquisition is sealing. An application's store may pass on a copy of it. */
  private static final ThreadLocal<Claim> SEALING = new ThreadLocal<>();

  Claim {
    if (backend == null || backend.isEmpty()) {
      throw new IllegalArgumentException(
          Native.about(
              name,
              "a grant needs the lock's "
                  + "backend, such as \"redis\", or Grant.UNKNOWN_BACKEND"));
    }
  }

  /** Sorts the names of a set, so that two holders cannot deadlock on its fences. */
  static List<Claim> all(Grant lock) {
    if (!(lock instanceof LockView held)) return List.of(exclusive(lock).restoreSealId());
    return held.acquisition.names.stream()
        .map(held::grant)
        .map(Claim::exclusive)
        .distinct() // two paths of one file have the same grant
        .sorted(Comparator.comparing(Claim::name))
        .toList();
  }

  void sealStrictly(Store store, long id) throws SQLException {
    Claim outer = SEALING.get();
    SEALING.set(strict(id));
    try {
      store.seal(SEALING.get());
    } finally {
      SEALING.set(outer);
    }
  }

  private Claim restoreSealId() {
    Claim original = SEALING.get();
    boolean isCopy = sealId == 0 && original != null && original.token == token;
    return isCopy ? strict(original.sealId) : this;
  }

  Claim strict(long id) {
    return new Claim(name, token, backend, shared, id);
  }

  static IllegalArgumentException sharedError(String name) {
    return new IllegalArgumentException(
        Native.about(
            name,
            "a shared lock cannot seal or fence, "
                + "because its holders would refuse each other; to write, omit withSharedMode"));
  }

  @Override
  public String toString() {
    return "Grant[name=" + name + ", token=" + token + ", backend=" + backend + "]";
  }

  private static Claim exclusive(Grant grant) {
    if (!(grant instanceof Claim claim)) {
      return new Claim(grant.name(), grant.token(), grant.backend(), false, 0);
    }
    if (claim.shared) throw sharedError(claim.name);
    return claim;
  }
}
