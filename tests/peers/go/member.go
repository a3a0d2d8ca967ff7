// A franz-go consumer group member using the KIP-848 protocol. It prints the records it reads and its assignment.
//
// member BOOTSTRAP GROUP TOPIC, until SIGTERM
// member --defaults BOOTSTRAP TOPIC runs the clients of the fault matrix instead
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sort"
	"strings"
	"sync"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

// assignment is the set of partitions currently assigned to the member.
type assignment struct {
	sync.Mutex
	partitions map[int32]bool
}

// change adds or removes partitions, and prints the resulting assignment.
func (a *assignment) change(topics map[string][]int32, has bool) {
	a.Lock()
	defer a.Unlock()
	for _, partitions := range topics {
		for _, partition := range partitions {
			if has {
				a.partitions[partition] = true
			} else {
				delete(a.partitions, partition)
			}
		}
	}
	all := make([]int, 0, len(a.partitions))
	for partition := range a.partitions {
		all = append(all, int(partition))
	}
	sort.Ints(all)
	fmt.Println("has", strings.Trim(fmt.Sprint(all), "[]"))
}

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "member BOOTSTRAP GROUP TOPIC")
		os.Exit(2)
	}
	if os.Args[1] == "--defaults" {
		runDefaultClients(strings.Split(os.Args[2], ","), os.Args[3])
	}
	own := assignment{partitions: map[int32]bool{}}
	changed := func(has bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) { own.change(topics, has) }
	}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]),
		kgo.ConsumerGroup(os.Args[2]),
		kgo.ConsumeTopics(os.Args[3]),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.Balancers(kgo.StickyBalancer()),
		kgo.ServerSideBalancer(),
		kgo.OnPartitionsAssigned(changed(true)),
		kgo.OnPartitionsRevoked(changed(false)),
		kgo.OnPartitionsLost(changed(false)),
	)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	// Close leaves the group.
	defer client.Close()
	until, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for {
		fetches := client.PollFetches(until)
		if until.Err() != nil {
			if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
				fmt.Fprintln(os.Stderr, err)
				os.Exit(1)
			}
			return
		}
		fetches.EachError(func(topic string, partition int32, err error) {
			fmt.Fprintf(os.Stderr, "%s-%d: %v\n", topic, partition, err)
		})
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println("read", record.Partition, record.Offset) })
	}
}
