// The client of go-redis. `__init__.py` describes the input and the output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

const retriesMax = 2
const firstRetryWait = 50 * time.Millisecond

type request struct {
	ID       int
	Commands [][]any
}

func send(client *redis.Client, commands [][]any) (any, error) {
	ctx := context.Background()
	if commands[0][0] == "HGETALL" {
		return client.HGetAll(ctx, commands[0][1].(string)).Result()
	}
	if len(commands) == 1 {
		reply, err := client.Do(ctx, commands[0]...).Result()
		if err == redis.Nil {
			return nil, nil
		}
		return reply, err
	}
	// The library does not retry a transaction after a timeout or a lost connection.
	for retries := 0; ; retries++ {
		err := transact(ctx, client, commands)
		var reply redis.Error
		if err == nil || errors.As(err, &reply) || retries == retriesMax {
			return nil, err
		}
		time.Sleep(firstRetryWait << retries)
	}
}

func transact(ctx context.Context, client *redis.Client, commands [][]any) error {
	transaction := client.TxPipeline()
	for _, command := range commands {
		transaction.Do(ctx, command...)
	}
	_, err := transaction.Exec(ctx)
	return err
}

func serve(client *redis.Client, next request, begun time.Time) {
	reply, err := send(client, next.Commands)
	outcome := map[string]any{"id": next.ID, "seconds": time.Since(begun).Seconds(), "reply": reply}
	if err != nil {
		outcome["error"] = err.Error()
	}
	if err := json.NewEncoder(os.Stdout).Encode(outcome); err != nil {
		log.Fatal(err)
	}
}

func main() {
	authority, err := os.ReadFile(os.Getenv("AUTHORITY"))
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "mymaster", SentinelAddrs: os.Args[1:], ReadTimeout: 500 * time.Millisecond,
		Password: os.Getenv("PASSWORD"), SentinelPassword: os.Getenv("PASSWORD"),
		TLSConfig: &tls.Config{RootCAs: roots},
	})
	input := json.NewDecoder(os.Stdin)
	for {
		var next request
		if input.Decode(&next) != nil {
			return
		}
		go serve(client, next, time.Now())
	}
}
