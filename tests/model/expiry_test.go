package model

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/unpolled"
)

const expiryFormat = "2006-01-02T15:04:05.000Z"

// startExpiry checks that a row is there until its end and gone from then on, on every node and for every way to it.
// All nodes have the clock of the clients.
func startExpiry(w *world) workload {
	w.prepareTable("expiry", "history 10m")
	lastingEnd := time.Now().Add(24 * time.Hour).UTC().Format(expiryFormat)
	w.await("expiry", func() error { return loadExpiring(w.mount(1), "lasting", lastingEnd) })
	for range 2 {
		w.spawn("expiry", 500*time.Millisecond, followExpiringRow)
	}
	checkLasting := func(mount string) {
		w.await("expiry", func() error {
			end := make([]byte, len(lastingEnd))
			_, err := unix.Getxattr(mount+"/kv/expiry/lasting", "user.dc.expires", end)
			if err == nil && string(end) != lastingEnd {
				return fmt.Errorf("a row expires at %s, not at %s", end, lastingEnd)
			}
			return err
		})
	}
	return workload{
		check:         func() { checkLasting(w.mount(2)) },
		checkRestored: func(mount string, _ span) { checkLasting(mount) },
	}
}

func loadExpiring(mount, key, end string) error {
	row := fmt.Sprintf(`{"key":%q,"value":"v","expires":%q}`+"\n", key, end)
	f, err := unpolled.OpenFile(mount+"/kv/expiry/.dc/load", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteString(row)
	return err
}

// followExpiringRow looks at a new row until a little after its end. Some live long enough to be read under leases.
func followExpiringRow(c *client) error {
	key := pick(c.random, "a", "m", "z") + c.unique()
	end := time.Now().Add(time.Duration(100+c.random.IntN(2000)) * time.Millisecond).Truncate(time.Millisecond)
	if err := loadExpiring(c.mount(c.node()), key, end.UTC().Format(expiryFormat)); err != nil {
		return err
	}
	for looksAfter := 0; looksAfter < 4; time.Sleep(min(50*time.Millisecond, time.Until(end))) {
		node, began := c.node(), time.Now()
		ways := []string{"read", "read", "list", "scan"}
		if !began.Before(end) {
			ways, looksAfter = append(ways, "renew"), looksAfter+1
		}
		way := pick(c.random, ways...)
		there, err := findRow(c.mount(node)+"/kv/expiry", key, way)
		c.note("expiry", "client %d on n%d: %s %s, %v before its end: %t, %v",
			c.id, node, way, key, end.Sub(began), there, err)
		switch {
		case err != nil:
			return err
		case there && !began.Before(end):
			return fmt.Errorf("%s found %s after its end", way, key)
		case !there && time.Now().Before(end):
			return fmt.Errorf("%s missed %s before its end", way, key)
		}
	}
	return nil
}

func findRow(table, key, way string) (there bool, err error) {
	switch way {
	case "list":
		entries, err := os.ReadDir(table)
		return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == key }), err
	case "scan":
		f, err := unpolled.OpenFile(table+"/.dc/scan", os.O_RDWR, 0)
		if err != nil {
			return false, err
		}
		defer f.Close()
		if _, err := f.WriteString("keys-only\n"); err != nil {
			return false, err
		}
		rows, err := io.ReadAll(f)
		return strings.Contains(string(rows), key), err
	case "renew":
		err = unix.Setxattr(table+"/"+key, "user.dc.ttl", []byte("1h"), 0)
	default:
		_, err = readFile(table + "/" + key)
	}
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, err
}
