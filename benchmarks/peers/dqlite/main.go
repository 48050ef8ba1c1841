// One server of dqlite in the comparison, controlled over standard input and output.
//
//	dqlite --directory=D n1 n1=HOST:PORT n2=HOST:PORT ...
//
// The callers run in this process, beside the server, and use dqlite's driver for database/sql with prepared statements.
// comparison/sqlite.py describes the requests. The settings are the defaults, except that snapshots are as rare as those
// of trio_raft: by default, dqlite copies the whole database after every 1,024 entries.
package main

import (
	"context"
	"database/sql"
	"errors"
	"flag"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"../driven"
	"github.com/canonical/go-dqlite"
	"github.com/canonical/go-dqlite/client"
	"github.com/canonical/go-dqlite/driver"
)

const (
	snapshotEntries = 100000
	trailingEntries = snapshotEntries // dqlite accepts no fewer.
	patience        = 20 * time.Second
	busyPause       = time.Millisecond
)

// The statements of programs/sqlite_node.py.
const (
	createTable = "create table items (id integer primary key, value blob not null)"
	insertItem  = "insert into items (value) values (?)"
	selectItem  = "select value from items where id = ?"
	longQuery   = `with recursive steps (step) as (select 1 union all select step + 1 from steps where step < ?)
		select sum((select length(value) from items where id = step % ? + 1)) from steps`
)

type server struct {
	members []client.NodeInfo
	names   map[uint64]string
	store   client.NodeStore
}

func main() {
	directory := flag.String("directory", "", "where this server keeps its log")
	flag.Parse()
	driven.Must(os.MkdirAll(*directory, 0o700))
	s := start(*directory, flag.Arg(0), flag.Args()[1:])
	driven.Serve(s.obey)
}

func start(directory, name string, members []string) *server {
	s := &server{names: map[uint64]string{}, store: client.NewInmemNodeStore()}
	var own client.NodeInfo
	for index, member := range members {
		words := strings.SplitN(member, "=", 2)
		info := client.NodeInfo{ID: uint64(index + 1), Address: words[1], Role: client.Voter}
		s.members = append(s.members, info)
		s.names[info.ID] = words[0]
		if words[0] == name {
			own = info
		}
	}
	driven.Must(s.store.Set(context.Background(), s.members))
	snapshots := dqlite.WithSnapshotParams(dqlite.SnapshotParams{Threshold: snapshotEntries, Trailing: trailingEntries})
	node, err := dqlite.New(own.ID, own.Address, directory, dqlite.WithBindAddress(own.Address), snapshots)
	driven.Must(err)
	driven.Must(node.Start())
	connector, err := driver.New(s.store)
	driven.Must(err)
	sql.Register("dqlite", connector)
	// The server with the id 1 starts as a cluster of one.
	if own.ID == 1 {
		driven.Must(s.addOthers())
	}
	return s
}

// addOthers returns when all members are voters.
func (s *server) addOthers() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	leader, err := client.FindLeader(ctx, s.store)
	if err != nil {
		return err
	}
	defer leader.Close()
	for _, member := range s.members[1:] {
		if err := leader.Add(ctx, member); err != nil {
			return err
		}
	}
	return nil
}

func (s *server) leader() (uint64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	connection, err := client.FindLeader(ctx, s.store)
	if err != nil {
		return 0, err
	}
	defer connection.Close()
	leader, err := connection.Leader(ctx)
	if err != nil {
		return 0, err
	}
	return leader.ID, nil
}

func (s *server) obey(request driven.Request) (driven.Answer, error) {
	switch request.Do {
	case "leader":
		id, err := s.leader()
		return driven.Answer{"leader": s.names[id]}, err
	case "usage":
		// dqlite does not tell its term. The leader's id also shows that another server leads.
		id, err := s.leader()
		return driven.Answer{"term": id}, err
	case "fill":
		return driven.Answer{}, fill(request)
	case "insert":
		return inserts(request)
	case "read":
		return reads(request)
	case "long query":
		return insertsBesideQuery(request)
	}
	return nil, errors.New("unknown request " + request.Do)
}

// connect returns a pool whose connections are all open.
func connect(connections int) (*sql.DB, error) {
	pool, err := sql.Open("dqlite", "items")
	if err != nil {
		return nil, err
	}
	pool.SetMaxOpenConns(connections)
	pool.SetMaxIdleConns(connections)
	for opened := 0; opened < connections; opened++ {
		connection, err := pool.Conn(context.Background())
		if err != nil {
			return nil, err
		}
		defer connection.Close()
	}
	return pool, nil
}

func fill(request driven.Request) error {
	pool, err := connect(1)
	if err != nil {
		return err
	}
	defer pool.Close()
	transaction, err := pool.Begin()
	if err != nil {
		return err
	}
	if _, err := transaction.Exec(createTable); err != nil {
		return err
	}
	for row := 0; row < request.Count; row++ {
		if _, err := transaction.Exec(insertItem, make([]byte, request.CommandBytes)); err != nil {
			return err
		}
	}
	return transaction.Commit()
}

func inserts(request driven.Request) (driven.Answer, error) {
	pool, err := connect(request.Connections)
	if err != nil {
		return nil, err
	}
	defer pool.Close()
	statement, err := pool.Prepare(insertItem)
	if err != nil {
		return nil, err
	}
	value := make([]byte, request.CommandBytes)
	var busy int64
	// A caller keeps its place while it pauses, as in SQLite's busy handler. Otherwise the next caller would fail at once.
	places := make(chan struct{}, request.Connections)
	answer, err := driven.Loop(request, func(int, int64) error {
		places <- struct{}{}
		defer func() { <-places }()
		for {
			if _, err := statement.Exec(value); !isBusy(err) {
				return err
			}
			atomic.AddInt64(&busy, 1)
			time.Sleep(busyPause)
		}
	})
	if err != nil {
		return nil, err
	}
	answer["busy"] = busy
	return answer, nil
}

func isBusy(err error) bool {
	var failure driver.Error
	return errors.As(err, &failure) && failure.Code&0xff == driver.ErrBusy
}

func reads(request driven.Request) (driven.Answer, error) {
	pool, err := connect(request.Connections)
	if err != nil {
		return nil, err
	}
	defer pool.Close()
	statement, err := pool.Prepare(selectItem)
	if err != nil {
		return nil, err
	}
	return driven.Loop(request, func(_ int, number int64) error {
		var value []byte
		return statement.QueryRow(number%driven.DistinctKeys + 1).Scan(&value)
	})
}

// insertsBesideQuery lets one caller insert for as long as a query runs on another connection.
func insertsBesideQuery(request driven.Request) (driven.Answer, error) {
	pool, err := connect(2)
	if err != nil {
		return nil, err
	}
	defer pool.Close()
	ended := make(chan error, 1)
	began := time.Now()
	var elapsed time.Duration
	go func() {
		var sum int64
		err := pool.QueryRow(longQuery, request.Count, driven.DistinctKeys).Scan(&sum)
		elapsed = time.Since(began)
		ended <- err
	}()
	value := make([]byte, request.CommandBytes)
	var latencies []time.Duration
	for len(ended) == 0 || len(latencies) == 0 {
		sent := time.Now()
		if _, err := pool.Exec(insertItem, value); err != nil {
			return nil, err
		}
		latencies = append(latencies, time.Since(sent))
	}
	if err := <-ended; err != nil {
		return nil, err
	}
	return driven.Summary([][]time.Duration{latencies}, elapsed), nil
}
