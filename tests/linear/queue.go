package linear

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// An Item is a message of a queue's history. Each producer has keys of its own and publishes requestItems at once.
type Item struct{ Producer, Sequence int }

const (
	requestItems = 3
	producerKeys = 16
)

// RequestItems is the number of items that a producer publishes at once.
const RequestItems = requestItems

// Key is that of the item's message.
func (i Item) Key() string { return i.key() }

func (i Item) key() string { return fmt.Sprint(i.Producer, "/", i.Sequence%producerKeys) }

// A Delivery is an item that a reader got, and what it did with it. Times count from the beginning of the history.
type Delivery struct {
	Item
	Count      int           // of the item's deliveries, as the queue told
	Asked, Got time.Duration // the lease began between them
	Verb       string        // "ack", "nack", or empty: the reader died or stalled
	Said       time.Duration // when it began to say so
	Confirmed  bool
}

// A QueueHistory is what producers and readers saw of a topic with one consumer group, which has no lag at the end.
type QueueHistory struct {
	Visibility time.Duration
	Published  []int  // by producer: the sequences below were acknowledged
	Log        []Item // at the end, partition after partition
	Deliveries []Delivery
}

// Check tells the first promise that the history breaks.
func (h *QueueHistory) Check() error {
	logged, err := h.checkLog()
	if err != nil {
		return err
	}
	byItem := map[Item][]Delivery{}
	for _, d := range slices.SortedFunc(slices.Values(h.Deliveries), byCountAndTime) {
		if !logged[d.Item] {
			return fmt.Errorf("invented: %+v is not in the log", d)
		}
		byItem[d.Item] = append(byItem[d.Item], d)
	}
	for _, item := range h.Log {
		if err := h.checkDeliveries(item, byItem[item], byItem[Item{item.Producer, item.Sequence - producerKeys}]); err != nil {
			return err
		}
	}
	return nil
}

func (h *QueueHistory) checkLog() (map[Item]bool, error) {
	logged := map[Item]bool{}
	for _, item := range h.Log {
		switch {
		case logged[item]:
			return nil, fmt.Errorf("doubled: %v is in the log twice", item)
		case item.Sequence >= producerKeys && !logged[Item{item.Producer, item.Sequence - producerKeys}]:
			return nil, fmt.Errorf("reordered: %v is in the log without the one before it of its key", item)
		}
		logged[item] = true
	}
	for producer, acknowledged := range h.Published {
		for sequence := range acknowledged + requestItems {
			switch item := (Item{producer, sequence}); {
			case sequence < acknowledged && !logged[item]:
				return nil, fmt.Errorf("lost: %v was acknowledged", item)
			case sequence > acknowledged && logged[item] != logged[Item{producer, acknowledged}]:
				return nil, fmt.Errorf("torn: the request of %v is in the log in part", item)
			}
		}
	}
	return logged, nil
}

// checkDeliveries looks at those of one item, in their order, beside those of the item before it with the same key.
func (h *QueueHistory) checkDeliveries(item Item, own, before []Delivery) error {
	if len(own) == 0 || own[len(own)-1].Verb != "ack" {
		return fmt.Errorf("skipped: %v is done with, and its last reader has not said so: %+v", item, own)
	}
	for i, d := range own {
		if n := len(before); n > 0 && d.Got < before[n-1].Said {
			return fmt.Errorf("overtook: %+v came before %+v was acknowledged", d, before[n-1])
		}
		if i == 0 {
			continue
		}
		switch last := own[i-1]; {
		case last.Count == d.Count && !h.mayBeUncounted(last, d):
			return fmt.Errorf("shared: %+v and %+v are one delivery", last, d)
		case last.Verb == "ack" && last.Confirmed:
			return fmt.Errorf("revived: %+v came after %+v", d, last)
		case d.Got < last.Asked+h.Visibility && (last.Verb != "nack" || d.Got < last.Said):
			return fmt.Errorf("early: %+v came while %+v was leased", d, last)
		}
	}
	return nil
}

func byCountAndTime(a, b Delivery) int {
	return cmp.Or(cmp.Compare(a.Count, b.Count), cmp.Compare(a.Got, b.Got))
}

// mayBeUncounted tells whether a lease may have ended before the leader heard that its message was read, which is a
// known defect. Its reader's answer has then failed too.
func (h *QueueHistory) mayBeUncounted(d, next Delivery) bool {
	return d.Verb != "" && !d.Confirmed && next.Got >= d.Asked+h.Visibility
}
