// Command grpcecho is a service of gRPC and its clients, for scripts. Both are grpc-go with its default settings.
//
//	grpcecho serve ADDRESS NAME         answers each message with NAME, and stops gracefully at SIGTERM
//	grpcecho call URL HOST              prints the answer to one call, or its status
//	grpcecho load URL HOST              calls on one connection until the file stop exists, and prints each new answer
//	grpcecho stream URL HOST            keeps one stream busy, and prints its first answer and its status
//
// With https, the certificate must be signed by the file cert.pem.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/url"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const method = "/echo.Echo/Name"

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: grpcecho serve ADDRESS NAME, or grpcecho call|load|stream URL HOST")
	}
	switch first, second := os.Args[2], os.Args[3]; os.Args[1] {
	case "serve":
		serve(first, second)
	case "call":
		fmt.Println(call(connect(first, second)))
	case "load":
		load(connect(first, second))
	case "stream":
		stream(connect(first, second))
	default:
		log.Fatal("unknown verb ", os.Args[1])
	}
}

func serve(address, name string) {
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		for s.RecvMsg(new(wrapperspb.StringValue)) == nil {
			time.Sleep(20 * time.Millisecond) // so that calls are under way at any moment
			_ = s.SendMsg(wrapperspb.String(name))
		}
		return nil
	}))
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	go func() { must(0, server.Serve(must(net.Listen("tcp", address)))) }()
	<-stop
	server.GracefulStop()
}

func connect(target, host string) *grpc.ClientConn {
	u, security := must(url.Parse(target)), insecure.NewCredentials()
	if u.Scheme == "https" {
		security = must(credentials.NewClientTLSFromFile("cert.pem", host))
	}
	return must(grpc.NewClient(u.Host, grpc.WithTransportCredentials(security), grpc.WithAuthority(host)))
}

func describe(err error) string {
	return fmt.Sprint(status.Code(err), ": ", status.Convert(err).Message())
}

func call(c *grpc.ClientConn) string {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var answer wrapperspb.StringValue
	if err := c.Invoke(ctx, method, wrapperspb.String("who"), &answer); err != nil {
		return describe(err)
	}
	return answer.Value
}

func load(c *grpc.ClientConn) {
	var callers sync.WaitGroup
	var mu sync.Mutex
	answers := map[string]bool{}
	for range 8 {
		callers.Go(func() {
			for _, err := os.Stat("stop"); err != nil; _, err = os.Stat("stop") {
				answer := call(c)
				mu.Lock()
				if !answers[answer] {
					fmt.Println(answer)
				}
				answers[answer] = true
				mu.Unlock()
			}
		})
	}
	callers.Wait()
}

func stream(c *grpc.ClientConn) {
	s := must(c.NewStream(context.Background(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method))
	for first := true; ; first = false {
		var answer wrapperspb.StringValue
		_ = s.SendMsg(wrapperspb.String("who"))
		if err := s.RecvMsg(&answer); err != nil {
			fmt.Println(describe(err))
			return
		} else if first {
			fmt.Println(answer.Value)
		}
	}
}
