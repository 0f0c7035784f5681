package tests

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/pawl"
	"example.com/pawl/pawltest"
	"github.com/prometheus/client_golang/prometheus"
)

// A journal collects log records as text.
type journal struct {
	mutex sync.Mutex
	text  strings.Builder
}

func (j *journal) Write(record []byte) (int, error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return j.text.Write(record)
}

func (j *journal) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(j, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func (j *journal) count(pattern string) int {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return len(regexp.MustCompile(pattern).FindAllString(j.text.String(), -1))
}

func (j *journal) await(t *testing.T, pattern string) {
	t.Helper()
	eventually(t, func() bool { return j.count(pattern) > 0 })
}

func openLogged(t *testing.T, url string, onEvent func(pawl.Event)) (*pawl.Client, *journal) {
	log := new(journal)
	locks := must(pawl.Config{Logger: log.logger(), OnEvent: onEvent}.Open(url))
	t.Cleanup(func() { locks.Close() })
	return locks, log
}

func TestLossIsLoggedOnceWhenItHappens(t *testing.T) {
	events := make(chan pawl.Event, 10)
	locks, log := openLogged(t, serviceURL(t, "mem"), func(event pawl.Event) {
		events <- event
		panic("a faulty hook")
	})

	expect(t, locks.Do(ctx, "a", doNothing), nil)
	lock := must(locks.Lock(ctx, "b", pawl.MaxHold(50*time.Millisecond)))
	log.await(t, fmt.Sprintf(`WARN msg="pawl: lock lost" logger=pawl name=b token=%d reason=max_hold`, lock.Token()))
	expect(t, lock.Unlock(), pawl.ErrLost)
	must(locks.Lock(ctx, "c"))
	locks.Close()

	for _, want := range []string{"granted a ", "released a ", "granted b ", "lost b max_hold", "granted c ", "lost c closed"} {
		event := receive(t, events)
		equal(t, fmt.Sprintf("%s %s %s", event.Type, event.Name, event.Reason), want)
	}
	equal(t, log.count("WARN .*lost"), 2)
	equal(t, log.count("DEBUG .*(granted|released).* name=a"), 2)
	log.await(t, "ERROR .*a faulty hook")
}

func TestLossThatTheReleaseFindsIsLogged(t *testing.T) {
	url := serviceURL(t, "redis")
	locks, log := openLogged(t, url, nil)
	err := locks.Do(ctx, "deleted", func(context.Context, *pawl.Lock) error {
		run(t, "redis-cli", "-u", url, "DEL", "pawl:deleted")
		return nil
	})
	expect(t, err, pawl.ErrLost)
	equal(t, log.count("WARN .*lost.* name=deleted .*reason=revoked"), 1)
}

func TestHookMayUseTheClient(t *testing.T) {
	var locks *pawl.Client
	closed := make(chan error)
	locks, _ = openLogged(t, serviceURL(t, "mem"), func(event pawl.Event) {
		if event.Type == pawl.EventLost {
			err := locks.Do(ctx, "a", doNothing)
			locks.Close()
			closed <- err
		}
	})
	must(locks.Lock(ctx, "a", pawl.MaxHold(50*time.Millisecond)))
	expect(t, receive(t, closed), nil)
}

type writerFunc func()

func (w writerFunc) Write(record []byte) (int, error) {
	w()
	return len(record), nil
}

func openWithWriter(url string, write writerFunc, level slog.Level) *pawl.Client {
	logger := slog.New(slog.NewTextHandler(write, &slog.HandlerOptions{Level: level}))
	return must(pawl.Config{Logger: logger}.Open(url))
}

func TestBlockedLoggerDelaysNoGrantOrCancellation(t *testing.T) {
	logging, unblock := make(chan bool, 100), make(chan struct{})
	url := serviceURL(t, "mem")
	locks := openWithWriter(url, func() { logging <- true; <-unblock }, slog.LevelInfo)
	defer locks.Close()
	defer close(unblock)
	acquire := func(name string, options ...pawl.Option) <-chan *pawl.Lock {
		granted := make(chan *pawl.Lock, 1)
		go func() { granted <- must(locks.Lock(ctx, name, options...)) }()
		return granted
	}

	expect(t, pawltest.SetReachable(locks, false), nil)
	granted := acquire("a", pawl.Wait(time.Hour))
	receive(t, logging)
	expect(t, pawltest.SetReachable(locks, true), nil)
	first := receive(t, granted)
	second := receive(t, acquire("b"))

	// Another client causes the losses, so that only events can report them.
	admin := open(t, url)
	for _, lock := range []*pawl.Lock{first, second} {
		work := lock.Context(ctx)
		expect(t, pawltest.Lose(admin, lock.Name()), nil)
		receive(t, work.Done())
	}
}

func TestPanickingLoggerKeepsNoLock(t *testing.T) {
	locks := openWithWriter(serviceURL(t, "mem"), func() { panic("a faulty logger") }, slog.LevelDebug)
	defer locks.Close()
	expect(t, locks.Do(ctx, "a", doNothing), nil)
	expect(t, locks.Do(ctx, "a", doNothing, pawl.Wait(0)), nil)
}

func TestSlowHookNeedsOneGoroutine(t *testing.T) {
	const cycles = 1000
	events := make(chan pawl.Event)
	locks, _ := openLogged(t, serviceURL(t, "mem"), func(event pawl.Event) {
		events <- event
		runtime.Goexit() // as t.Fatal does
	})

	before := runtime.NumGoroutine()
	for range cycles {
		expect(t, locks.Do(ctx, "a", doNothing), nil)
	}
	equal(t, runtime.NumGoroutine()-before < cycles, true)
	for range cycles {
		equal(t, receive(t, events).Type, pawl.EventGranted)
		equal(t, receive(t, events).Type, pawl.EventReleased)
	}
}

func TestOutageIsLogged(t *testing.T) {
	locks, log := openLogged(t, serviceURL(t, "mem"), nil)
	expect(t, pawltest.SetReachable(locks, false), nil)
	result := inBackground(func() error { return locks.Do(ctx, "a", doNothing, pawl.Wait(patience)) })
	log.await(t, "WARN .*degraded.* name=a")

	expect(t, pawltest.SetReachable(locks, true), nil)
	expect(t, receive(t, result), nil)
	log.await(t, "INFO .*recovered.* name=a")
}

func TestUnconfirmedReleaseIsOnlyLogged(t *testing.T) {
	locks, log := openLogged(t, serviceURL(t, "mem"), nil)
	disconnect := func(context.Context, *pawl.Lock) error { return pawltest.SetReachable(locks, false) }
	expect(t, locks.Do(ctx, "a", disconnect, pawl.TTL(time.Hour)), nil)
	equal(t, log.count("WARN .*lock warning.* name=a"), 1)
}

func TestMetricsReachClientGolang(t *testing.T) {
	prometheus.MustRegister(pawl.Collector(prometheus.NewDesc, prometheus.MustNewConstMetric, prometheus.MustNewConstHistogram))

	const class = "a\"b\\n\n} é"
	locks := open(t, serviceURL(t, "mem"))
	expect(t, locks.Do(ctx, class+":1", doNothing), nil)
	must(locks.Lock(ctx, class+":2"))

	found := map[string]float64{}
	for _, family := range must(prometheus.DefaultGatherer.Gather()) {
		for _, metric := range family.Metric {
			if len(metric.Label) == 0 || metric.Label[0].GetValue() != class {
				continue
			}
			found[family.GetName()] += metric.Counter.GetValue() + metric.Gauge.GetValue() + float64(metric.Histogram.GetSampleCount())
			found[family.GetType().String()]++
			found["buckets"] += float64(len(metric.Histogram.GetBucket()))
		}
	}
	equal(t, found["pawl_acquire_total"], 2)
	equal(t, found["pawl_locks_held"], 1)
	equal(t, found["pawl_lock_acquisition_duration_seconds"], 2)
	equal(t, found["pawl_lock_held_duration_seconds"], 1)
	equal(t, found["COUNTER"] > 0, true)
	equal(t, found["GAUGE"] > 0, true)
	equal(t, found["buckets"] > 2, true)

	line := regexp.MustCompile(`prometheus\.MustRegister\(pawl.*\)`)
	readme := must(os.ReadFile("../README.md"))
	source := must(os.ReadFile("report_test.go"))
	equal(t, string(line.Find(readme)), string(line.Find(source)))
}
