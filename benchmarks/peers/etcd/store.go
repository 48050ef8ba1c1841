// The loads of "compare.py store" that are no plain calls.
package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"../driven"
	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	watchPause   = 5 * time.Millisecond
	watcherGauge = "etcd_debugging_mvcc_watcher_total "
	// Each new waiter reads the whole line. A thousand at once can cost etcd its leader.
	joinAtOnce = 25
)

// handOver passes a mutex around. The time begins when all callers wait for it. Each keeps one session throughout.
func (c *cluster) handOver(request driven.Request) (driven.Answer, error) {
	client := c.clients[0]
	name := fmt.Sprintf("lock%d", request.Callers)
	within, cancel := context.WithCancel(context.Background())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer cancel()
	session, err := concurrency.NewSession(client)
	if err != nil {
		return nil, err
	}
	defer session.Close()
	first := concurrency.NewMutex(session, name)
	if err := first.Lock(within); err != nil {
		return nil, err
	}
	grants := make(chan time.Time, request.Callers)
	failures := make(chan error, request.Callers)
	for started := 1; started <= request.Callers; started++ {
		callers.Add(1)
		go func() {
			defer callers.Done()
			failures <- lockInLoop(within, client, name, grants)
		}()
		if started%joinAtOnce != 0 && started < request.Callers {
			continue
		}
		// A caller has done all its work when it watches the one before it.
		for waiting := 0.0; int(waiting) < started && len(failures) == 0; time.Sleep(lookAgain) {
			if waiting, err = c.metric(watcherGauge); err != nil {
				return nil, err
			}
		}
	}
	began, end := time.Now(), driven.Deadline(request)
	if err := first.Unlock(within); err != nil {
		return nil, err
	}
	var gaps []time.Duration
	last := began
	for last.Before(end) {
		select {
		case granted := <-grants:
			gaps, last = append(gaps, granted.Sub(last)), granted
		case err := <-failures:
			return nil, err
		}
	}
	return driven.Summary([][]time.Duration{gaps}, last.Sub(began)), nil
}

func lockInLoop(within context.Context, client *clientv3.Client, name string, grants chan<- time.Time) error {
	session, err := concurrency.NewSession(client)
	if err != nil {
		return err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, name)
	for err == nil {
		if err = mutex.Lock(within); err == nil {
			select {
			case grants <- time.Now():
			case <-within.Done():
			}
			err = mutex.Unlock(within)
		}
	}
	return err
}

// watch times one put after the other, from its call until a watcher has the change.
func watch(client *clientv3.Client, request driven.Request) (driven.Answer, error) {
	within, cancel := context.WithCancel(context.Background())
	defer cancel()
	changes := client.Watch(within, "watched", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-changes
	arrivals := make(chan time.Time, 1)
	go func() {
		defer close(arrivals)
		for change := range changes {
			if len(change.Events) > 0 {
				arrivals <- time.Now()
			}
		}
	}()
	value := strings.Repeat("v", request.CommandBytes-8)
	var latencies []time.Duration
	began := time.Now()
	for end := driven.Deadline(request); time.Now().Before(end) || latencies == nil; {
		time.Sleep(watchPause)
		sent := time.Now()
		if _, err := client.Put(within, "watched", value); err != nil {
			return nil, err
		}
		arrived, open := <-arrivals
		if !open {
			return nil, errors.New("the watch has ended")
		}
		latencies = append(latencies, arrived.Sub(sent))
	}
	return driven.Summary([][]time.Duration{latencies}, time.Since(began)), nil
}
