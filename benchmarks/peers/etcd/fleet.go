// The loads of "compare.py fleet" in which each of many connections has a watch.
package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"../driven"
	"go.etcd.io/etcd/clientv3"
)

const flagPrefix, flagKey = "flags/", "flags/flag"

// join opens more connections to the leader, evenly over the request's time. They stay until the program ends.
func (c *cluster) join(request driven.Request) error {
	began := time.Now()
	gap := driven.Deadline(request).Sub(began) / time.Duration(request.Count)
	for number := 0; number < request.Count; number++ {
		time.Sleep(time.Until(began.Add(gap * time.Duration(number))))
		client, err := dial(c.leader.url)
		if err != nil {
			return err
		}
		changes := client.Watch(context.Background(), flagPrefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		if created := <-changes; !created.Created {
			return errors.New("a watch was not created")
		}
		c.watches = append(c.watches, changes)
	}
	return nil
}

// change makes one put after the other, each when all watches have the last one.
func (c *cluster) change(request driven.Request) (driven.Answer, error) {
	value := strings.Repeat("v", request.CommandBytes-8)
	var latencies []time.Duration
	began := time.Now()
	for end := driven.Deadline(request); time.Now().Before(end) || latencies == nil; {
		sent := time.Now()
		if _, err := c.clients[0].Put(context.Background(), flagKey, value); err != nil {
			return nil, err
		}
		for _, changes := range c.watches {
			if change := <-changes; len(change.Events) != 1 {
				return nil, errors.New("a watch lacks the change")
			}
		}
		latencies = append(latencies, time.Since(sent))
	}
	return driven.Summary([][]time.Duration{latencies}, time.Since(began)), nil
}
