package pawl;

import java.sql.SQLException;
import java.util.Comparator;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/**
 * The grant of one name, with what only pawl needs to know about it.
 *
 * @param sealId the positive number of the acquisition that seals strictly, or 0
 */
record Claim(String name, long token, String backend, boolean shared, long sealId)
    implements Grant {
  /** The tokens that acquisitions are sealing, once for each acquisition. */
  private static final Queue<Long> SEALING = new ConcurrentLinkedQueue<>();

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
    if (!(lock instanceof LockView held)) return List.of(exclusive(lock).keepStrict());
    return held.acquisition.names.stream()
        .map(held::grant)
        .map(Claim::exclusive)
        .distinct() // two paths of one file have the same grant
        .sorted(Comparator.comparing(Claim::name))
        .toList();
  }

  void sealStrictly(Store store, long id) throws SQLException {
    SEALING.add(token);
    try {
      store.seal(strict(id));
    } finally {
      SEALING.remove(token);
    }
  }

  /**
   * An application's store may rebuild a grant, with another name or in another thread. So while an
   * acquisition seals a token, every seal of that token is strict. A chance match could only refuse
   * a repeated seal.
   */
  private Claim keepStrict() {
    return sealId == 0 && SEALING.contains(token) ? strict(Native.newSealId()) : this;
  }

  private Claim strict(long id) {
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
