// go-redis over TLS as a restricted user. See tests/tls/libraries.rs.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	ca, err := os.ReadFile(os.Args[1])
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if err != nil || !config.RootCAs.AppendCertsFromPEM(ca) {
		panic("cannot read the CA file")
	}
	ctx := context.Background()
	for at, port := range os.Args[2:] {
		client := redis.NewUniversalClient(&redis.UniversalOptions{
			Addrs: []string{"127.0.0.1:" + port}, IsClusterMode: at == 1, TLSConfig: config,
			Username: "app", Password: "s3cret", ReadTimeout: time.Minute, DialTimeout: time.Minute,
		})
		for number := 0; number < 20; number++ {
			key, value := fmt.Sprint("app:", number), strings.Repeat(fmt.Sprint("go-redis ", port, number), 2000)
			if err := client.Set(ctx, key, value, 0).Err(); err != nil {
				panic(err)
			}
			if client.Get(ctx, key).Val() != value {
				panic("wrong value of " + key)
			}
		}
		fmt.Println(client.Get(ctx, "other").Err())
	}
}
