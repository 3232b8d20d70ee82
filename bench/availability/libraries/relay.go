// The client of go-redis. `__init__.py` describes the input and the output.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log"
	"net"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

const retryPeriod = 5 * time.Second
const retryWait = 10 * time.Millisecond

type request struct {
	ID       int
	Database int
	Commands [][]any
}

// The library does not retry a transaction after a timeout or a lost connection. With TLS, it also spends one of its three
// retries on each dead connection in its pool.
func send(client *redis.Client, commands [][]any) (any, error) {
	for begun := time.Now(); ; time.Sleep(retryWait) {
		reply, err := attempt(client, commands)
		var errorReply redis.Error
		if err == nil || errors.As(err, &errorReply) || time.Since(begun) > retryPeriod {
			return reply, err
		}
	}
}

func attempt(client *redis.Client, commands [][]any) (any, error) {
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
	transaction := client.TxPipeline()
	for _, command := range commands {
		transaction.Do(ctx, command...)
	}
	_, err := transaction.Exec(ctx)
	return nil, err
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
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: 200 * time.Millisecond}, Config: &tls.Config{RootCAs: roots}}
	var clients [2]*redis.Client
	for database := range clients {
		clients[database] = redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: "mymaster", SentinelAddrs: os.Args[1:], DB: database, ReadTimeout: 500 * time.Millisecond,
			Password: os.Getenv("PASSWORD"), SentinelPassword: os.Getenv("PASSWORD"),
			Dialer: dialer.DialContext, DialerRetries: 1,
		})
	}
	input := json.NewDecoder(os.Stdin)
	for {
		var next request
		if input.Decode(&next) != nil {
			return
		}
		go serve(clients[next.Database], next, time.Now())
	}
}
