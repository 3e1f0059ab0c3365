// Command golocker A B [apart] locks A, passes the barrier, and locks B. With "apart" another goroutine locks B, and A
// is released after an hour.
package main

import (
	"log"
	"os"
	"os/exec"
	"syscall"
	"time"
)

func main() {
	a := lock(os.Args[1])
	defer a.Close()
	if err := exec.Command("sh", "barrier").Run(); err != nil {
		log.Fatal(err)
	}
	if len(os.Args) == 3 {
		lock(os.Args[2])
		return
	}
	go lock(os.Args[2])
	time.Sleep(time.Hour)
}

func lock(path string) *os.File {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err == nil {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		log.Fatal(err)
	}
	return f
}
