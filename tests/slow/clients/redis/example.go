// Checks strings, pipelines, scans and transactions with go-redis. The argument is varved's port.
package main

import (
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"gopkg.in/redis.v5"
)

func equal(got, expected interface{}) {
	if got != expected {
		log.Panicf("expected %v, got %v", expected, got)
	}
}

// increment adds 1 with WATCH and MULTI, and tries again after a conflict.
func increment(client *redis.Client, key string) {
	var err error = redis.TxFailedErr
	for err == redis.TxFailedErr {
		err = client.Watch(func(tx *redis.Tx) error {
			count, err := tx.Get(key).Int64()
			equal(err, nil)
			_, err = tx.Pipelined(func(pipe *redis.Pipeline) error {
				return pipe.Set(key, count+1, 0).Err()
			})
			return err
		}, key)
	}
	equal(err, nil)
}

func main() {
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + os.Args[1],
		ReadTimeout: time.Minute})
	equal(client.Set("go/name", "Ada", time.Hour).Err(), nil)
	equal(client.Get("go/name").Val(), "Ada")
	equal(client.Get("go/none").Err(), redis.Nil)
	equal(client.TTL("go/name").Val() > 0, true)

	pipe := client.Pipeline()
	for n := 0; n < 100; n++ {
		pipe.Set(fmt.Sprint("go/page/", n), n, 0)
	}
	_, err := pipe.Exec()
	equal(err, nil)
	found, keys := 0, client.Scan(0, "go/page/*", 10).Iterator()
	for keys.Next() {
		found++
	}
	equal(keys.Err(), nil)
	equal(found, 100)

	equal(client.SetNX("go/count", 0, 0).Val(), true)
	var group sync.WaitGroup
	for n := 0; n < 8; n++ {
		group.Add(1)
		go func() {
			increment(client, "go/count")
			group.Done()
		}()
	}
	group.Wait()
	equal(client.Get("go/count").Val(), "8")
	equal(client.Close(), nil)
}
