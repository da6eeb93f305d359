package etcd

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// unsupportedMethods maps each unsupported method to advice on what to do instead. A service name
// stands for all its methods.
func unsupportedMethods() map[string]string {
	const (
		backup  = "copy the data directory of a stopped node, or of a file system snapshot"
		members = "Moot manages membership, see moot up"
		access  = "there is no etcd user database; the socket's file mode controls access, and Kubernetes RBAC manages users and roles"
	)
	return map[string]string{
		"/etcdserverpb.Auth": access,

		"/etcdserverpb.Cluster/MemberAdd":     members,
		"/etcdserverpb.Cluster/MemberRemove":  members,
		"/etcdserverpb.Cluster/MemberUpdate":  members,
		"/etcdserverpb.Cluster/MemberPromote": members,

		"/etcdserverpb.Maintenance/Defragment": "the store reclaims space in the background; compact to let it drop history",
		"/etcdserverpb.Maintenance/Snapshot":   backup,
		"/etcdserverpb.Maintenance/Hash":       "etcd's hashes are not comparable between nodes; use moot status to compare replicas",
		"/etcdserverpb.Maintenance/HashKV":     "etcd's hashes are not comparable between nodes; use moot status to compare replicas",
		"/etcdserverpb.Maintenance/MoveLeader": "there is no raft leader; every node serves reads and writes",
		"/etcdserverpb.Maintenance/Downgrade":  "there is no cluster version to lower; install the older binary",
	}
}

// unsupportedHandler handles every method that is not registered.
func unsupportedHandler() grpc.StreamHandler {
	reasons := unsupportedMethods()
	return func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		reason, ok := reasons[method]
		if !ok {
			reason, ok = reasons[serviceOf(method)]
		}
		if !ok {
			return status.Errorf(codes.Unimplemented, "%s is not part of the etcd v3 API", method)
		}
		return status.Errorf(codes.Unimplemented, "%s is not served: %s", method, reason)
	}
}

// serviceOf returns the service part of a full method name.
func serviceOf(method string) string {
	for i := len(method) - 1; i > 0; i-- {
		if method[i] == '/' {
			return method[:i]
		}
	}
	return method
}

// onlyMethods returns a service description with only the named methods. The others reach
// unsupportedHandler.
func onlyMethods(desc grpc.ServiceDesc, methods ...string) *grpc.ServiceDesc {
	desc.Methods = slices.DeleteFunc(slices.Clone(desc.Methods), func(m grpc.MethodDesc) bool {
		return !slices.Contains(methods, m.MethodName)
	})
	desc.Streams = slices.DeleteFunc(slices.Clone(desc.Streams), func(s grpc.StreamDesc) bool {
		return !slices.Contains(methods, s.StreamName)
	})
	return &desc
}

// register adds every served method to g.
func (s *Server) register(g *grpc.Server) {
	id := identity{clusterID: s.cfg.ClusterID, memberID: s.cfg.MemberID}
	g.RegisterService(kvDesc(), &kvService{identity: id, store: s.cfg.Store, maxTxnOps: s.cfg.MaxTxnOps, maxRequestBytes: s.cfg.MaxRequestBytes})
	g.RegisterService(&pb.Watch_ServiceDesc, &watchService{
		identity:         id,
		store:            s.cfg.Store,
		streams:          &s.streams,
		maxWatches:       s.cfg.MaxWatches,
		progressInterval: s.cfg.ProgressInterval,
	})
	g.RegisterService(&pb.Lease_ServiceDesc, &leaseService{identity: id, store: s.cfg.Store, streams: &s.streams})
	g.RegisterService(onlyMethods(pb.Maintenance_ServiceDesc, "Status", "Alarm"), &maintenanceService{identity: id, store: s.cfg.Store})
	g.RegisterService(onlyMethods(pb.Cluster_ServiceDesc, "MemberList"), &clusterService{identity: id, store: s.cfg.Store, name: s.cfg.Name, clientURL: s.clientURL()})
}
