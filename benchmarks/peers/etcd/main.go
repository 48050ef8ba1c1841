// The client of etcd in the comparison, controlled over standard input and output.
//
//	etcd-client --servers=PID,PID,... n1=URL n2=URL ...
//
// It calls the leader through etcd's Go library. The servers are separate programs; when standard input ends, this
// program kills them.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"../driven"
	"go.etcd.io/etcd/clientv3"
)

const (
	callersPerConnection = 64
	callTimeout          = 10 * time.Second
	lookAgain            = 20 * time.Millisecond
	syncCounter          = "etcd_disk_wal_fsync_duration_seconds_count "
)

type server struct {
	url    string
	client *clientv3.Client
}

// cluster is all servers by name, the leader, the callers' connections to it, and the fleet's watches.
type cluster struct {
	servers map[string]server
	leader  server
	clients []*clientv3.Client
	watches []clientv3.WatchChan
}

// call makes one call. No two calls of a request get the same number.
type call func(within context.Context, client *clientv3.Client, caller int, number int64) error

// calls prepares a call for a request, by name.
var calls = map[string]func(driven.Request) call{
	"put": put, "get": get, "ttl": putWithLease, "cas": compareAndSet, "add": add, "push": push,
}

func main() {
	pids := flag.String("servers", "", "the processes to kill when standard input ends")
	flag.Parse()
	c := &cluster{servers: map[string]server{}}
	for _, member := range flag.Args() {
		words := strings.SplitN(member, "=", 2)
		client, err := dial(words[1])
		driven.Must(err)
		c.servers[words[0]] = server{words[1], client}
	}
	driven.Serve(c.obey)
	for _, word := range strings.Split(*pids, ",") {
		pid, err := strconv.Atoi(word)
		driven.Must(err)
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

func dial(url string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: []string{url}})
}

func (c *cluster) obey(request driven.Request) (driven.Answer, error) {
	switch request.Do {
	case "leader":
		return driven.Answer{"leader": c.findLeader()}, nil
	case "usage":
		return c.usage()
	case "propose":
		return c.propose(request)
	case "connect":
		return driven.Answer{}, c.connect(request.Connections)
	case "call", "call each":
		return c.call(request)
	case "hand over":
		return c.handOver(request)
	case "watch":
		return watch(c.clients[0], request)
	case "clients":
		return driven.Answer{"address": strings.TrimPrefix(c.leader.url, "http://")}, nil
	case "join":
		return driven.Answer{}, c.join(request)
	case "change":
		return c.change(request)
	case "write":
		return c.writeAnywhere(request)
	}
	return nil, errors.New("unknown request " + request.Do)
}

func (c *cluster) findLeader() string {
	for {
		for name, server := range c.servers {
			within, cancel := context.WithTimeout(context.Background(), time.Second)
			status, err := server.client.Status(within, server.url)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				c.leader = server
				return name
			}
		}
		time.Sleep(lookAgain)
	}
}

// usage reads the leader's term, the length of its log, and the number of syncs.
func (c *cluster) usage() (driven.Answer, error) {
	status, err := c.leader.client.Status(context.Background(), c.leader.url)
	if err != nil {
		return nil, err
	}
	syncs, err := c.metric(syncCounter)
	return driven.Answer{"entries": status.RaftIndex, "batches": syncs, "term": status.RaftTerm}, err
}

// metric reads the leader's figure in the line that begins with this name.
func (c *cluster) metric(name string) (float64, error) {
	page, err := http.Get(c.leader.url + "/metrics")
	if err != nil {
		return 0, err
	}
	defer page.Body.Close()
	for lines := bufio.NewScanner(page.Body); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), name) {
			return strconv.ParseFloat(strings.TrimPrefix(lines.Text(), name), 64)
		}
	}
	return 0, errors.New("the server does not report " + name)
}

func (c *cluster) propose(request driven.Request) (driven.Answer, error) {
	defer c.disconnect()
	if err := c.connect((request.Callers + callersPerConnection - 1) / callersPerConnection); err != nil {
		return nil, err
	}
	return driven.Loop(request, c.spread(put(request)))
}

// connect replaces the callers' connections. Each is used once, because the library dials in the background.
func (c *cluster) connect(connections int) error {
	c.disconnect()
	for len(c.clients) < connections {
		client, err := dial(c.leader.url)
		if err != nil {
			return err
		}
		c.clients = append(c.clients, client)
		if _, err := client.Get(context.Background(), "connect"); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) disconnect() {
	for _, client := range c.clients {
		client.Close()
	}
	c.clients = nil
}

func (c *cluster) call(request driven.Request) (driven.Answer, error) {
	prepare, known := calls[request.Call]
	if !known {
		return nil, errors.New("unknown call " + request.Call)
	}
	if request.Do == "call each" {
		return driven.Answer{}, driven.Each(request, c.spread(prepare(request)))
	}
	return driven.Loop(request, c.spread(prepare(request)))
}

// spread gives each caller one of the connections.
func (c *cluster) spread(one call) func(caller int, number int64) error {
	return func(caller int, number int64) error {
		within, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		return one(within, c.clients[caller%len(c.clients)], caller, number)
	}
}

func key(number int64) string {
	return fmt.Sprintf("%08d", number%driven.DistinctKeys)
}

func put(request driven.Request) call {
	value := strings.Repeat("v", request.CommandBytes-8)
	return func(within context.Context, client *clientv3.Client, _ int, number int64) error {
		_, err := client.Put(within, key(number), value)
		return err
	}
}

// get is linearizable, which is the library's default.
func get(driven.Request) call {
	return func(within context.Context, client *clientv3.Client, _ int, number int64) error {
		found, err := client.Get(within, key(number))
		if err == nil && len(found.Kvs) != 1 {
			return errors.New("the key " + key(number) + " was not written")
		}
		return err
	}
}

// writeAnywhere starts a new attempt on every server every 20 ms, without waiting for the earlier ones: an attempt that a
// server forwarded to the dead leader hangs for seconds.
func (c *cluster) writeAnywhere(request driven.Request) (driven.Answer, error) {
	within, cancel := context.WithDeadline(context.Background(), driven.Deadline(request))
	defer cancel()
	accepted := make(chan struct{}, 1)
	for {
		for _, server := range c.servers {
			go func(client *clientv3.Client) {
				if _, err := client.Put(within, "failover", "v"); err == nil {
					select {
					case accepted <- struct{}{}:
					default:
					}
				}
			}(server.client)
		}
		select {
		case <-accepted:
			return driven.Answer{}, nil
		case <-within.Done():
			return nil, errors.New("no write was accepted in time")
		case <-time.After(lookAgain):
		}
	}
}
