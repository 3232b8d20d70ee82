// The data structures whose histories are checked. Each operation has a Redis call and a sequential specification.
package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// An operation on one object. States and replies are text, and a missing key is the empty text.
type operation struct {
	name   string
	isRead bool
	send   func(client *redis.Client) (reply string, err error)
	apply  func(state string) (next string, reply string)
}

// A kind of object. The number that write receives is unique in the run.
type kind struct {
	name  string
	read  func(key string) operation
	write func(key string, unique int64) operation
}

var kinds = []kind{
	{"register", get, writeRegister},
	{"counter", get, increment},
	{"transfer", readBalances, transfer},
	{"queue", readQueue, writeQueue},
}

var background = context.Background()

func orEmpty(reply string, err error) (string, error) {
	if errors.Is(err, redis.Nil) {
		return "", nil
	}
	return reply, err
}

func wholeState(state string) (string, string) { return state, state }

func get(key string) operation {
	send := func(client *redis.Client) (string, error) { return orEmpty(client.Get(background, key).Result()) }
	return operation{"GET", true, send, wholeState}
}

func writeRegister(key string, unique int64) operation {
	value := strconv.FormatInt(unique, 10)
	if mostlyReads || rand.Intn(2) == 0 {
		send := func(client *redis.Client) (string, error) { return client.Set(background, key, value, 0).Result() }
		return operation{"SET " + value, false, send, func(string) (string, string) { return value, "OK" }}
	}
	send := func(client *redis.Client) (string, error) {
		return orEmpty(client.GetSet(background, key, value).Result())
	}
	return operation{"GETSET " + value, false, send, func(state string) (string, string) { return value, state }}
}

func increment(key string, amount int64) operation {
	send := func(client *redis.Client) (string, error) {
		sum, err := client.IncrBy(background, key, amount).Result()
		return fmt.Sprint(sum), err
	}
	apply := func(state string) (string, string) {
		// The empty state does not parse, and counts as zero.
		before, _ := strconv.ParseInt(state, 10, 64)
		return fmt.Sprint(before + amount), fmt.Sprint(before + amount)
	}
	return operation{fmt.Sprint("INCRBY ", amount), false, send, apply}
}

func readBalances(key string) operation {
	send := func(client *redis.Client) (string, error) {
		balances, err := client.MGet(background, key+":from", key+":to").Result()
		if err != nil || (balances[0] == nil && balances[1] == nil) {
			return "", err
		}
		return fmt.Sprintf("%v %v", balances[0], balances[1]), nil
	}
	return operation{"MGET", true, send, wholeState}
}

func transfer(key string, amount int64) operation {
	send := func(client *redis.Client) (string, error) {
		transaction := client.TxPipeline()
		from := transaction.DecrBy(background, key+":from", amount)
		to := transaction.IncrBy(background, key+":to", amount)
		_, err := transaction.Exec(background)
		return fmt.Sprintf("%d %d", from.Val(), to.Val()), err
	}
	apply := func(state string) (string, string) {
		var from, to int64
		// The empty state does not parse, and leaves both balances at zero.
		_, _ = fmt.Sscan(state, &from, &to)
		next := fmt.Sprintf("%d %d", from-amount, to+amount)
		return next, next
	}
	return operation{fmt.Sprint("transfer ", amount), false, send, apply}
}

func readQueue(key string) operation {
	send := func(client *redis.Client) (string, error) {
		items, err := client.LRange(background, key, 0, -1).Result()
		return strings.Join(items, " "), err
	}
	return operation{"LRANGE", true, send, wholeState}
}

func writeQueue(key string, unique int64) operation {
	if rand.Intn(2) == 0 {
		send := func(client *redis.Client) (string, error) { return orEmpty(client.LPop(background, key).Result()) }
		apply := func(state string) (string, string) {
			first, rest, _ := strings.Cut(state, " ")
			return rest, first
		}
		return operation{"LPOP", false, send, apply}
	}
	item := strconv.FormatInt(unique, 10)
	send := func(client *redis.Client) (string, error) {
		length, err := client.RPush(background, key, item).Result()
		return fmt.Sprint(length), err
	}
	apply := func(state string) (string, string) {
		items := append(strings.Fields(state), item)
		return strings.Join(items, " "), fmt.Sprint(len(items))
	}
	return operation{"RPUSH " + item, false, send, apply}
}
