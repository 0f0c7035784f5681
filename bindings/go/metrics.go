package pawl

import (
	"regexp"
	"strconv"
	"strings"
)

// A MetricsCollector implements prometheus.Collector. Create it with [Collector].
type MetricsCollector[Desc, Metric any] func(metrics chan<- Metric)

// Describe sends nothing, which registers the collector as unchecked.
func (c MetricsCollector[Desc, Metric]) Describe(chan<- Desc) {}

// Collect sends the current metrics.
func (c MetricsCollector[Desc, Metric]) Collect(metrics chan<- Metric) { c(metrics) }

var (
	sampleLine   = regexp.MustCompile(`^(\w+)(?:\{(.*)\})? (\S+)$`)
	labelPair    = regexp.MustCompile(`(\w+)="((?:[^"\\]|\\.)*)"`)
	labelEscapes = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n")
)

// Collector adapts [Metrics] to client_golang. It takes that library's constructors, so that this
// module does not depend on it. Register it once per process:
//
//	prometheus.MustRegister(pawl.Collector(prometheus.NewDesc, prometheus.MustNewConstMetric, prometheus.MustNewConstHistogram))
func Collector[Desc, Metric any, Labels ~map[string]string, ValueType ~int](
	newDesc func(name, help string, variableLabels []string, labels Labels) Desc,
	newMetric func(desc Desc, kind ValueType, value float64, labelValues ...string) Metric,
	newHistogram func(desc Desc, count uint64, sum float64, buckets map[float64]uint64, labelValues ...string) Metric,
) MetricsCollector[Desc, Metric] {
	valueTypes := map[string]ValueType{"counter": 1, "gauge": 2}

	// libpawl writes HELP, TYPE and the samples of each family. A histogram ends with its count.
	return func(metrics chan<- Metric) {
		for _, family := range strings.Split("\n"+Metrics(), "\n# HELP ")[1:] {
			lines := strings.Split(strings.TrimSpace(family), "\n")
			name, help, _ := strings.Cut(lines[0], " ")
			kind := strings.TrimPrefix(lines[1], "# TYPE "+name+" ")
			sum, buckets := 0.0, map[float64]uint64{}

			for _, line := range lines[2:] {
				sample, labels := sampleLine.FindStringSubmatch(line), Labels{}
				for _, pair := range labelPair.FindAllStringSubmatch(sample[2], -1) {
					labels[pair[1]] = labelEscapes.Replace(pair[2])
				}

				switch value, _ := strconv.ParseFloat(sample[3], 64); sample[1] {
				case name:
					metrics <- newMetric(newDesc(name, help, nil, labels), valueTypes[kind], value)
				case name + "_bucket":
					if limit, _ := strconv.ParseFloat(labels["le"], 64); labels["le"] != "+Inf" {
						buckets[limit] = uint64(value)
					}
				case name + "_sum":
					sum = value
				case name + "_count":
					metrics <- newHistogram(newDesc(name, help, nil, labels), uint64(value), sum, buckets)
					buckets = map[float64]uint64{}
				}
			}
		}
	}
}
