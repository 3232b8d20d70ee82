// Records the histories of go-redis clients until the standard input closes, and checks them with Porcupine.
//
// Usage: histories DATABASE ADDRESS...
//
// With the variable MOSTLY_READS, the clients mostly read, and use only commands that are linearizable in an available namespace.
//
// The program prints "done KIND" for each successful operation. Its last line is a report in JSON.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

const (
	clientsPerServer = 2
	// The time of a check grows exponentially with the unknown outcomes, so clients move to a new object at these limits.
	operationsPerObject = 200
	unknownPerObject    = 4
	checkTimeout        = time.Minute
	finalReadAttempts   = 300
)

var (
	mostlyReads    = os.Getenv("MOSTLY_READS") != ""
	writePercent   = 67
	pauseMillisMax = 60
)

type outcome struct {
	reply     string
	isUnknown bool
}

type object struct {
	kind    kind
	key     string
	history []porcupine.Operation
	unknown int
}

type recorder struct {
	mutex   sync.Mutex
	start   time.Time
	objects []*object
	current map[string]*object
	errors  map[string]int
	unique  atomic.Int64
}

// Returns the object of this kind that the clients use now.
func (r *recorder) objectOf(kind kind) *object {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	current := r.current[kind.name]
	if current == nil || len(current.history) >= operationsPerObject || current.unknown >= unknownPerObject {
		current = &object{kind: kind, key: fmt.Sprintf("{%s-%d}", kind.name, len(r.objects))}
		r.current[kind.name] = current
		r.objects = append(r.objects, current)
	}
	return current
}

// Returns the code of an error reply, "refused" if no connection was made, or else "broken".
func classify(err error) string {
	var reply redis.Error
	var network *net.OpError
	if errors.As(err, &reply) {
		cause := strings.TrimPrefix(reply.Error(), "EXECABORT Transaction discarded because of: ")
		if strings.HasPrefix(cause, "LOADING NOQUORUM ") {
			return "NOQUORUM"
		}
		code, _, _ := strings.Cut(cause, " ")
		return code
	}
	if errors.As(err, &network) && network.Op == "dial" {
		return "refused"
	}
	return "broken"
}

// Sends an operation once, records it, and returns whether it succeeded.
func (r *recorder) perform(client *redis.Client, target *object, op operation) bool {
	call := time.Since(r.start).Nanoseconds()
	reply, err := op.send(client)
	entry := porcupine.Operation{Input: op, Call: call, Output: outcome{reply, false}}
	entry.Return = time.Since(r.start).Nanoseconds()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if err == nil {
		fmt.Println("done", target.kind.name)
	} else {
		class := classify(err)
		r.errors[class]++
		if op.isRead || class == "NOQUORUM" || class == "LOADING" || class == "refused" {
			return false
		}
		// The write may take effect at any later time. A place after all reads is the same as never.
		entry.Output, entry.Return = outcome{"", true}, math.MaxInt64
		target.unknown++
	}
	target.history = append(target.history, entry)
	return err == nil
}

func (r *recorder) work(client *redis.Client, stop *atomic.Bool) {
	for !stop.Load() {
		target := r.objectOf(kinds[rand.Intn(len(kinds))])
		op := target.kind.read(target.key)
		if rand.Intn(100) < writePercent {
			op = target.kind.write(target.key, r.unique.Add(1))
		}
		if !r.perform(client, target, op) {
			time.Sleep(200 * time.Millisecond)
		}
		time.Sleep(time.Duration(rand.Intn(pauseMillisMax)) * time.Millisecond)
	}
}

// Reads every object, so that the check finds a write that was lost after the clients had moved on.
func (r *recorder) readAll(clients []*redis.Client) {
	at := 0
	for _, target := range r.objects {
		for attempt := 1; !r.perform(clients[at%len(clients)], target, target.kind.read(target.key)); attempt++ {
			if attempt == finalReadAttempts {
				log.Fatalf("%s cannot be read after the faults: %v", target.key, r.errors)
			}
			at++
			time.Sleep(100 * time.Millisecond)
		}
	}
}

var model = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		next, reply := input.(operation).apply(state.(string))
		seen := output.(outcome)
		return seen.isUnknown || seen.reply == reply, next
	},
}

// Checks every object. The history of the first illegal object is part of the report.
func (r *recorder) report() map[string]any {
	verdicts := map[porcupine.CheckResult][]string{porcupine.Ok: {}, porcupine.Illegal: {}, porcupine.Unknown: {}}
	unknownWrites, example := 0, []string{}
	for _, target := range r.objects {
		verdict := porcupine.CheckOperationsTimeout(model, target.history, checkTimeout)
		verdicts[verdict] = append(verdicts[verdict], target.key)
		unknownWrites += target.unknown
		if verdict == porcupine.Illegal && len(example) == 0 {
			for _, it := range target.history {
				name := it.Input.(operation).name
				example = append(example, fmt.Sprintf("%d..%d µs %s: %v", it.Call/1000, it.Return/1000, name, it.Output))
			}
		}
	}
	return map[string]any{
		"linearizable": len(verdicts[porcupine.Ok]), "illegal": verdicts[porcupine.Illegal],
		"inconclusive": verdicts[porcupine.Unknown], "unknown_writes": unknownWrites,
		"errors": r.errors, "example": example,
	}
}

func main() {
	database, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	if mostlyReads {
		writePercent, pauseMillisMax = 8, 30
	}
	logging.Disable()
	r := &recorder{start: time.Now(), current: map[string]*object{}, errors: map[string]int{}}
	var stop atomic.Bool
	var workers sync.WaitGroup
	var clients []*redis.Client
	for _, address := range os.Args[2:] {
		for range clientsPerServer {
			// A retry would be a second request, so MaxRetries turns retries off.
			client := redis.NewClient(&redis.Options{Addr: address, DB: database, MaxRetries: -1, ReadTimeout: 2 * time.Second})
			clients = append(clients, client)
			workers.Add(1)
			go func() {
				defer workers.Done()
				r.work(client, &stop)
			}()
		}
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		log.Fatal(err)
	}
	stop.Store(true)
	workers.Wait()
	r.readAll(clients)
	if err := json.NewEncoder(os.Stdout).Encode(r.report()); err != nil {
		log.Fatal(err)
	}
}
