// Command parked has goroutines in several states.
package main

import (
	"os"
	"sync"
)

var counter int

func receive(c chan int) { counter = <-c }

//go:noinline
func worker(c chan int) { receive(c) }

func locker() {
	var mu sync.Mutex
	mu.Lock()
	mu.Lock()
}

func spin() {
	for counter >= 0 { // the compiler gives the jump of an endless loop the line number 1
		counter++
	}
}

func main() {
	for range 50 {
		go worker(make(chan int))
	}
	go locker()
	go spin()
	_, _ = os.Stdin.Read(make([]byte, 1))
}
