// Asynq runs plain, delayed, unique, retried and cancelled tasks. The arguments are the servers' addresses.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"time"

	"github.com/hibiken/asynq"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	time.AfterFunc(4*time.Minute, func() { log.Fatal("the tasks did not finish") })
	first, second := asynq.RedisClientOpt{Addr: os.Args[1]}, asynq.RedisClientOpt{Addr: os.Args[2]}
	client, inspector := asynq.NewClient(first), asynq.NewInspector(first)
	enqueue := func(kind string, options ...asynq.Option) (*asynq.TaskInfo, error) {
		return client.Enqueue(asynq.NewTask(kind, nil), options...)
	}
	pending := map[string]bool{}
	for range 20 {
		pending[must(enqueue("plain")).ID] = true
	}
	pending[must(enqueue("delayed", asynq.ProcessIn(time.Second))).ID] = true
	pending[must(enqueue("flaky")).ID] = true
	pending[must(enqueue("endless", asynq.MaxRetry(0), asynq.ProcessIn(time.Second))).ID] = true
	pending[must(enqueue("unique", asynq.Unique(time.Hour))).ID] = true
	if _, err := enqueue("unique", asynq.Unique(time.Hour)); !errors.Is(err, asynq.ErrDuplicateTask) {
		log.Fatal("a duplicate returned ", err)
	}

	done := make(chan string)
	handle := func(ctx context.Context, task *asynq.Task) error {
		id, _ := asynq.GetTaskID(ctx)
		if retries, _ := asynq.GetRetryCount(ctx); task.Type() == "flaky" && retries == 0 {
			return errors.New("the first attempt fails")
		}
		if task.Type() == "endless" {
			must(0, inspector.CancelProcessing(id))
			<-ctx.Done()
		}
		done <- id
		return nil
	}
	// The worker finds its server through Sentinel.
	sentinels := asynq.RedisFailoverClientOpt{MasterName: "mymaster", SentinelAddrs: os.Args[1:]}
	worker := asynq.NewServer(sentinels, asynq.Config{})
	must(0, worker.Start(asynq.HandlerFunc(handle)))
	for len(pending) > 0 {
		select {
		case id := <-done:
			if !pending[id] {
				log.Fatal("a task ran twice: ", id)
			}
			delete(pending, id)
		case <-time.After(time.Second):
			must(inspector.RunAllRetryTasks("default"))
		}
	}

	other := asynq.NewInspector(second)
	if servers := must(other.Servers()); len(servers) != 1 {
		log.Fatal("the workers are ", servers)
	}
	worker.Shutdown()
	if queue := must(other.GetQueueInfo("default")); queue.ProcessedTotal != 25 || queue.Pending != 0 {
		log.Fatalf("the queue is %+v", queue)
	}
}
