package pawl;

import java.time.Duration;
import java.util.Objects;
import java.util.function.Supplier;

/** Settings of a guard. Immutable: each method returns a changed copy. */
public final class GuardOptions extends Options<GuardOptions> {
    /** Which writes a resource accepts. Its first write or seal sets the rule permanently. */
    public enum Rule {
        /** A holder may write many times. */
        GE,
        /** Each token may write only once. */
        GT
    }

    long timeoutMs = 10_000;
    byte[] writer;
    int rule;
    Supplier<String> password;

    /** Creates the default options. */
    public GuardOptions() {}

    /** Sets how long a call waits for other writers or for the server. The default is 10 s. */
    public GuardOptions withTimeout(Duration timeout) {
        return with(copy -> copy.timeoutMs = Native.millis(timeout));
    }

    /** Sets the name that refusals show, up to 255 bytes. The default describes this process. */
    public GuardOptions withWriter(String name) {
        return with(copy -> copy.writer = Native.encodeName(name));
    }

    /** Requires a rule. The default is the resource's rule, or GE for a new resource. */
    public GuardOptions withRule(Rule required) {
        return with(copy -> copy.rule = required.equals(Rule.GT) ? Native.RULE_GT : Native.RULE_GE);
    }

    /** Supplies the password when the guard is created, and after a denial. */
    public GuardOptions withPassword(Supplier<String> supplier) {
        return with(copy -> copy.password = Objects.requireNonNull(supplier));
    }
}
