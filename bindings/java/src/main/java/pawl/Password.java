package pawl;

import java.lang.System.Logger.Level;
import java.nio.ByteBuffer;
import java.util.Objects;
import java.util.function.LongFunction;
import java.util.function.Supplier;

/** A thread that calls a password supplier for libpawl, as password.c describes. */
final class Password {
    /** The collector frees this memory, so the client or guard must keep this object. */
    private final ByteBuffer state;
    private final long address;

    /** The supplier may be null. Its first call runs here, so that a failure reaches the caller. */
    Password(Supplier<String> supplier) {
        state = supplier == null ? null : ByteBuffer.allocateDirect(Native.PASSWORD_STATE_BYTES);
        address = supplier == null ? 0 : Native.address(state);
        if (supplier == null) return;

        byte[] first = fetch(supplier);
        Threads.daemon("pawl-password", () -> answer(supplier, first)).start();
    }

    /** Runs a function that opens a client or guard with this password, and returns its pointer. */
    long open(LongFunction<Long> function) {
        try {
            return Threads.Blocking.SHARED.call(Native.FOREVER, () -> function.apply(address));
        } catch (RuntimeException error) {
            close();
            throw error;
        }
    }

    void close() {
        if (state != null) Native.closePassword(address);
    }

    private void answer(Supplier<String> supplier, byte[] password) {
        while (Native.answerPassword(address, password)) {
            try {
                password = fetch(supplier);
            } catch (Throwable error) {
                Reporter.log(Level.WARNING,
                        "the password supplier failed; using its previous password", error);
            }
        }
    }

    private static byte[] fetch(Supplier<String> supplier) {
        byte[] password = Native.encode(Objects.requireNonNull(supplier.get(), "the password"));
        if (password.length - 1 > Native.MAX_PASSWORD_BYTES) {
            throw new IllegalArgumentException(
                    "the password is longer than " + Native.MAX_PASSWORD_BYTES + " bytes");
        }
        return password;
    }
}
