// The benchmark worker for Go libraries. ../README.md describes its commands.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"example.com/pawl"
)

const (
	ttlSeconds = 15
	poolSize   = 256
)

type client struct {
	acquire func(name string) (release func())
	close   func() error
}

var adapters = map[string]func(url string) client{
	"redsync":    openRedsync,
	"etcd-mutex": openEtcdMutex,
	"pawl-go":    openPawl,
}

func openPawl(url string) client {
	locks := must(pawl.Config{TTL: ttlSeconds * time.Second}.Open(url))

	acquire := func(name string) func() {
		lock := must(locks.Lock(context.Background(), name))
		return func() { check(lock.Unlock()) }
	}
	return client{acquire, locks.Close}
}

func openRedsync(url string) client {
	options := must(redis.ParseURL(url))
	options.PoolSize = poolSize
	connection := redis.NewClient(options)
	locks := redsync.New(goredis.NewPool(connection))

	acquire := func(name string) func() {
		mutex := locks.NewMutex(name, redsync.WithExpiry(ttlSeconds*time.Second),
			redsync.WithTries(1000))
		check(mutex.Lock())
		return func() { must(mutex.Unlock()) }
	}
	return client{acquire, connection.Close}
}

func openEtcdMutex(url string) client {
	connection := must(etcd.NewFromURL(strings.TrimPrefix(url, "etcd://")))
	session := must(concurrency.NewSession(connection, concurrency.WithTTL(ttlSeconds)))

	acquire := func(name string) func() {
		mutex := concurrency.NewMutex(session, name)
		check(mutex.Lock(context.Background()))
		return func() { check(mutex.Unlock(context.Background())) }
	}
	return client{acquire, connection.Close}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

var (
	clients []client
	held    []func()
	serial  atomic.Int64
)

func runCaller(command string, caller int, amount float64) (waits []float64, kept []func()) {
	acquire := func(name string) func() {
		began := time.Now()
		release := clients[caller%len(clients)].acquire(name)
		waits = append(waits, time.Since(began).Seconds()*1000)
		return release
	}

	if command == "hold" {
		for range int(amount) {
			kept = append(kept, acquire(fmt.Sprint("held:", serial.Add(1))))
		}
		return waits, kept
	}

	name := fmt.Sprint("caller:", caller)
	for began := time.Now(); time.Since(began).Seconds() < amount; {
		if command == "cycle" {
			acquire(name)()
			continue
		}

		release := acquire("contended")
		time.Sleep(time.Millisecond)
		release()
		time.Sleep(time.Duration((500+rand.Intn(1000))*len(clients)) * time.Microsecond)
	}
	return waits, nil
}

func runCallers(command string, count int, amount float64) (all []float64) {
	var group sync.WaitGroup
	var mutex sync.Mutex

	group.Add(count)
	for caller := range count {
		go func() {
			defer group.Done()
			waits, kept := runCaller(command, caller, amount)

			mutex.Lock()
			defer mutex.Unlock()
			all = append(all, waits...)
			held = append(held, kept...)
		}()
	}
	group.Wait()
	return all
}

func reopen(count int, url string) {
	for _, old := range clients {
		check(old.close())
	}
	clients = nil
	for range count {
		clients = append(clients, adapters[os.Args[1]](url))
	}
}

func main() {
	for {
		var command, argument string
		var count int
		if _, err := fmt.Scanln(&command, &count, &argument); err != nil {
			return
		}

		waits := []float64{}
		if command == "open" {
			reopen(count, argument)
		} else {
			waits = runCallers(command, count, must(strconv.ParseFloat(argument, 64)))
		}

		fmt.Println("done")
		if command == "hold" {
			debug.FreeOSMemory()
		}
		check(json.NewEncoder(os.Stdout).Encode(waits))
	}
}
