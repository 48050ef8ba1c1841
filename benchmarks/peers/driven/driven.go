// Package driven is shared by the Go programs: requests as JSON lines on standard input, answers on standard output,
// one request at a time; and callers that write in a closed loop.
package driven

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"sort"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// DistinctKeys is how many different keys the callers write.
const DistinctKeys = 4096

// Request is one line of input. Do names the request; not every request uses every field.
type Request struct {
	Do           string  `json:"do"`
	Callers      int     `json:"callers"`
	Seconds      float64 `json:"seconds"`
	CommandBytes int     `json:"command_bytes"`
	Call         string  `json:"call"`
	Connections  int     `json:"connections"`
	Count        int     `json:"count"`
}

// Answer is one line of output.
type Answer map[string]interface{}

// Serve answers requests until standard input ends or an answer cannot be written.
func Serve(obey func(Request) (Answer, error)) {
	signal.Ignore(syscall.SIGPIPE)
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		var request Request
		err := json.Unmarshal(input.Bytes(), &request)
		var answer Answer
		if err == nil {
			answer, err = obey(request)
		}
		if err != nil {
			answer = Answer{"error": err.Error()}
		}
		line, err := json.Marshal(answer)
		Must(err)
		if _, err := fmt.Printf("%s\n", line); err != nil {
			return
		}
	}
}

// Must ends the program with the error, if there is one.
func Must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// Loop lets callers write for some seconds, each its next command when the last one was applied. It returns the number of
// writes and their latencies. write gets the caller's number and a number that is unique to the command.
func Loop(request Request, write func(caller int, number int64) error) (Answer, error) {
	var numbers int64
	latencies := make([][]time.Duration, request.Callers)
	failures := make([]error, request.Callers)
	began := time.Now()
	end := began.Add(seconds(request.Seconds))
	var callers sync.WaitGroup
	for caller := 0; caller < request.Callers; caller++ {
		callers.Add(1)
		go func(caller int) {
			defer callers.Done()
			for sent := time.Now(); sent.Before(end) && failures[caller] == nil; {
				failures[caller] = write(caller, atomic.AddInt64(&numbers, 1))
				done := time.Now()
				latencies[caller] = append(latencies[caller], done.Sub(sent))
				sent = done
			}
		}(caller)
	}
	callers.Wait()
	elapsed := time.Since(began)
	for _, failure := range failures {
		if failure != nil {
			return nil, failure
		}
	}
	return Summary(latencies, elapsed), nil
}

// Each lets the callers make one call with each number below the request's count.
func Each(request Request, call func(caller int, number int64) error) error {
	failures := make(chan error, request.Callers)
	for caller := 0; caller < request.Callers; caller++ {
		go func(caller int) {
			var err error
			for number := caller; number < request.Count && err == nil; number += request.Callers {
				err = call(caller, int64(number))
			}
			failures <- err
		}(caller)
	}
	var first error
	for caller := 0; caller < request.Callers; caller++ {
		if err := <-failures; first == nil {
			first = err
		}
	}
	return first
}

// Summary is the answer to a request that was timed.
func Summary(latencies [][]time.Duration, elapsed time.Duration) Answer {
	var all []time.Duration
	for _, some := range latencies {
		all = append(all, some...)
	}
	sort.Slice(all, func(i, j int) bool { return all[i] < all[j] })
	milliseconds := func(d time.Duration) float64 { return d.Seconds() * 1000 }
	return Answer{
		"writes":  len(all),
		"seconds": elapsed.Seconds(),
		"p50_ms":  milliseconds(all[len(all)/2]),
		"p99_ms":  milliseconds(all[len(all)*99/100]),
		"max_ms":  milliseconds(all[len(all)-1]),
	}
}

// Deadline is the time at which the request's seconds are over.
func Deadline(request Request) time.Time {
	return time.Now().Add(seconds(request.Seconds))
}

func seconds(number float64) time.Duration {
	return time.Duration(number * float64(time.Second))
}
