package pawl.micrometer;

import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.FunctionTimer;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import pawl.Client;

/**
 * Publishes {@link Client#metrics} to Micrometer. In Spring Boot, return it from a bean method.
 *
 * <p>Micrometer cannot ask for new meters during a scrape, so a thread copies the values every
 * second until the registry is closed. The names follow its convention: pawl_lost_total is the
 * counter "pawl.lost". Each histogram becomes a timer with a count and a total, but no buckets.
 */
public final class PawlMetrics implements MeterBinder {
  private static final Pattern SAMPLE = Pattern.compile("(?md)^(\\w+)(\\{[^\n]*\\}) (\\S+)$");
  private static final Pattern LABEL = Pattern.compile("(?s)(\\w+)=\"((?:[^\"\\\\]|\\\\.)*+)\"");

  /** Creates a binder for all clients of this process. */
  public PawlMetrics() {}

  @Override
  public void bindTo(MeterRegistry registry) {
    var values = new ConcurrentHashMap<String, Double>();
    update(registry, values);

    var thread =
        new Thread(
            () -> {
              while (!registry.isClosed()) {
                LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(1));
                update(registry, values);
              }
            },
            "pawl-metrics");
    thread.setDaemon(true);
    thread.start();
  }

  private static void update(MeterRegistry registry, Map<String, Double> values) {
    for (Matcher sample = SAMPLE.matcher(Client.metrics()); sample.find(); ) {
      String metric = sample.group(1), labels = sample.group(2);
      if (values.put(metric + labels, Double.valueOf(sample.group(3))) == null) {
        register(registry, values, metric, labels);
      }
    }
  }

  private static void register(
      MeterRegistry registry, Map<String, Double> values, String metric, String labels) {
    Tags tags = Tags.empty();
    for (Matcher label = LABEL.matcher(labels); label.find(); ) {
      tags = tags.and(label.group(1), label.group(2).translateEscapes());
    }

    String key = metric + labels;
    String name = metric.replaceFirst("_(total|seconds_count)$", "").replace('_', '.');
    if (metric.endsWith("_total")) {
      FunctionCounter.builder(name, values, all -> all.get(key)).tags(tags).register(registry);
    } else if (metric.endsWith("_count")) {
      String sum = metric.replace("_count", "_sum") + labels;
      FunctionTimer.builder(
              name, values, all -> all.get(key).longValue(), all -> all.get(sum), TimeUnit.SECONDS)
          .tags(tags)
          .register(registry);
    } else if (!metric.endsWith("_bucket") && !metric.endsWith("_sum")) {
      Gauge.builder(name, values, all -> all.get(key)).tags(tags).register(registry);
    }
  }
}
