package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// runDefaultClients is the franz-go counterpart of tests/support/default_clients.py.
func runDefaultClients(bootstrap []string, topic string) {
	producer, err := kgo.NewClient(kgo.SeedBrokers(bootstrap...), kgo.DefaultProduceTopic(topic))
	if err != nil {
		log.Fatal(err)
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(bootstrap...), kgo.ConsumerGroup("franz-go"), kgo.ConsumeTopics(topic))
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		for {
			fetches := consumer.PollFetches(context.Background())
			fetches.EachRecord(func(record *kgo.Record) { fmt.Println("consumer", string(record.Value)) })
		}
	}()
	delivered := func(record *kgo.Record, err error) {
		if err != nil {
			fmt.Println("failed", err)
		} else {
			fmt.Println("producer", string(record.Value))
		}
	}
	for number := 0; ; number++ {
		producer.Produce(context.Background(), kgo.StringRecord(fmt.Sprintf("franz-go-%d", number)), delivered)
		time.Sleep(200 * time.Millisecond)
	}
}
