package node

import (
	"net"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/rpc"
)

// Limits of connections without a certificate.
const (
	maxHandshakes           = 4096 // of members too: nobody has a certificate before the handshake ends
	maxStrangers            = 256
	strangerLife            = joinTimeout + 5*time.Second
	maxStrangerStreams      = 4
	maxStrangerMessageBytes = 16 * dc.KiB
	maxStrangerHeaderBytes  = 8 * dc.KiB
	strangerWindowBytes     = 64 * dc.KiB // the least that gRPC accepts; setting it keeps the window from growing
)

func newStrangers(addr net.Addr) *rpc.Strangers {
	return rpc.NewStrangers(addr,
		rpc.StrangerLimits{Handshakes: maxHandshakes, Connections: maxStrangers, Life: strangerLife})
}

// newJoinServer makes the server of connections without a certificate. Only joining and renewing may be added to it;
// any other call is refused without reading its message.
func newJoinServer(admit *rpc.Admit) *grpc.Server {
	return grpc.NewServer(
		grpc.UnaryInterceptor(admit.Unary),
		grpc.UnknownServiceHandler(func(_ any, ss grpc.ServerStream) error {
			method, _ := grpc.MethodFromServerStream(ss)
			return rpc.ToStatus(dc.Errorf(dc.Denied, "admit", method,
				"the peer presented no node certificate of this cluster"))
		}),
		grpc.MaxConcurrentStreams(maxStrangerStreams), grpc.MaxHeaderListSize(maxStrangerHeaderBytes),
		grpc.MaxRecvMsgSize(maxStrangerMessageBytes),
		grpc.MaxSendMsgSize(maxMessageBytes), // the reply has the cluster map
		grpc.InitialWindowSize(strangerWindowBytes), grpc.InitialConnWindowSize(strangerWindowBytes),
		grpc.ConnectionTimeout(dialTimeout),
	)
}
