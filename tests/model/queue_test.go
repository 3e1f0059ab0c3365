package model

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/linear"
)

const (
	queueDir        = "/topics/queue"
	groupDir        = queueDir + "/groups/g"
	queueProducers  = 2
	queueVisibility = 2 * time.Second
	largeEvery      = 20 * linear.RequestItems // of the first producer's messages
)

// A queue is a topic with one consumer group. It must lose, duplicate and reorder nothing; see [linear.QueueHistory].
type queue struct {
	*world
	began time.Time

	mu           sync.Mutex
	history      linear.QueueHistory
	acknowledged map[linear.Item]time.Time
}

func startQueue(w *world) workload {
	q := &queue{world: w, began: time.Now(), acknowledged: map[linear.Item]time.Time{}}
	q.history = linear.QueueHistory{Visibility: queueVisibility, Published: make([]int, queueProducers)}
	if w.has(groups) {
		w.prepare(queueDir, "segment-bytes 64K", "partitions 3")
	} else {
		w.prepare(queueDir, "segment-bytes 64K")
	}
	w.prepare(queueDir, "max-message-bytes 4M", "timestamps append")
	w.prepare(groupDir)
	w.await("queue", func() error {
		return writeFile(w.mount(1)+groupDir+"/ctl", 0, fmt.Sprintln("visibility", queueVisibility))
	})
	for producer := range queueProducers {
		w.spawn("queue", 800*time.Millisecond, func(c *client) error { return q.produce(c, producer) })
	}
	for range 4 {
		w.spawn("queue", 250*time.Millisecond, func(c *client) error {
			verb := "ack"
			if dice := c.random.IntN(100); dice < 10 {
				verb = "nack"
			} else if dice < 11 {
				verb = "" // as if the reader died
			}
			return q.consume(c.node(), verb)
		})
	}
	return workload{check: q.check, checkRestored: q.checkRestored}
}

// messageOf is long enough for segments to roll. Now and then it is too long for one command, and does not compress.
func messageOf(i linear.Item) string {
	text := fmt.Sprintf("%d %-220d", i.Producer, i.Sequence)
	if i.Producer != 0 || i.Sequence%largeEvery != linear.RequestItems {
		return text
	}
	noise := make([]byte, 1700<<10)
	_, _ = rand.NewChaCha8([32]byte{byte(i.Sequence)}).Read(noise) // it never fails
	return text + base64.StdEncoding.EncodeToString(noise)
}

func parseMessage(text string) (i linear.Item, err error) {
	if _, err := fmt.Sscan(text, &i.Producer, &i.Sequence); err != nil || text != messageOf(i) {
		return i, fmt.Errorf("nobody has published %.300q", text)
	}
	return i, nil
}

// produce sends a request, which it repeats until it is acknowledged, and sometimes once more.
func (q *queue) produce(c *client, producer int) error {
	first := q.history.Published[producer]
	var request string
	for sequence := first; sequence < first+linear.RequestItems; sequence++ {
		i := linear.Item{Producer: producer, Sequence: sequence}
		request += fmt.Sprintf(`{"producer":"%d","sequence":%d,"key":%q,"value":%q}`,
			producer, sequence, i.Key(), messageOf(i))
	}
	_, err := call(q.mount(c.node())+queueDir+"/.dc/produce", request)
	q.note("queue", "producer %d sends from %d: %v", producer, first, err)
	if err == nil && c.random.IntN(10) > 0 && !q.backlogged() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.history.Published[producer] += linear.RequestItems
		q.acknowledged[linear.Item{Producer: producer, Sequence: first}] = time.Now()
	}
	return err
}

// backlogged keeps the producers from adding more than check can consume in time on a loaded machine.
func (q *queue) backlogged() bool {
	const maxBacklog = 100
	q.mu.Lock()
	defer q.mu.Unlock()
	delivered := map[linear.Item]bool{}
	for _, d := range q.history.Deliveries {
		delivered[d.Item] = true
	}
	return len(q.acknowledged)*linear.RequestItems-len(delivered) > maxBacklog
}

// consume takes a message if one is there, and settles it with the verb.
func (q *queue) consume(node int, verb string) error {
	d, mount := linear.Delivery{Asked: time.Since(q.began), Verb: verb}, q.mount(node)
	fd, err := unix.Open(mount+groupDir+"/take.json", unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	text := make([]byte, 4096)
	n, err := unix.Read(fd, text)
	// A large message can take longer than a read waits, and the close would give it back each time.
	for until := time.Now().Add(time.Second); err == unix.EAGAIN && time.Now().Before(until); {
		n, err = unix.Read(fd, text)
	}
	if err == unix.EAGAIN || err == unix.EINTR {
		return nil
	} else if err != nil {
		return err
	}
	for text = text[:n]; n > 0 && !bytes.HasSuffix(text, []byte("\n")); { // the node has the rest
		more := make([]byte, 1<<20)
		if n, err = unix.Read(fd, more); err != nil {
			return err
		}
		text = append(text, more[:n]...)
	}
	var m struct {
		ID, Value  string
		Deliveries int
	}
	if err := json.Unmarshal(text, &m); err != nil {
		return err
	}
	if d.Item, err = parseMessage(m.Value); err != nil {
		return err
	}
	d.Count, d.Got = m.Deliveries, time.Since(q.began)
	if d.Said = d.Got; verb != "" {
		err = writeFile(mount+groupDir+"/"+verb, 0, m.ID)
		d.Confirmed = err == nil
	}
	q.note("queue", "n%d: %+v, %v", node, d, err)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.history.Deliveries = append(q.history.Deliveries, d)
	return err
}

func readQueue(mount string) (items []linear.Item, err error) {
	text, err := readFile(mount + queueDir + "/log")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(text) {
		item, err := parseMessage(strings.TrimSuffix(line, "\n"))
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	return items, nil
}

func (q *queue) check() {
	q.await("queue", func() error {
		for before := -1; before < len(q.history.Deliveries); {
			before = len(q.history.Deliveries)
			if err := q.consume(1, "ack"); err != nil {
				return err
			}
		}
		lag, err := readFile(q.mount(1) + groupDir + "/lag")
		if err == nil && lag != "0\n" {
			return fmt.Errorf("the lag is %q: %w", lag, errNotYet)
		}
		return err
	})
	for node := 1; node <= daemons.Nodes; node++ {
		q.await("queue", func() (err error) {
			if q.history.Log, err = readQueue(q.mount(node)); err != nil {
				return err
			}
			return q.history.Check()
		})
	}
}

func (q *queue) checkRestored(mount string, backup span) {
	q.await("queue", func() error {
		items, err := readQueue(mount)
		for item, at := range q.acknowledged {
			if err == nil && at.Before(backup.From) && !slices.Contains(items, item) {
				return fmt.Errorf("the backup lacks %v", item)
			}
		}
		return err
	})
}
