# shellcheck shell=bash
# Starts a real API server with RBAC, its controllers and its scheduler. stand_ins/kubelet.py runs the
# pods. Every namespace enforces the strictest Pod Security Standard.
# shellcheck source=tests/tests/system/packaging/image.sh
source "$(dirname "$0")/image.sh"
export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache PATH=$STAND_INS:$PWD/tools/bin:$PATH
export HELM_{CACHE,CONFIG,DATA}_HOME=$PWD/helm

# Applies the jq filter $2 to the objects $1.
field() { kubectl get -n epochd "$1" -o json | jq -r "$2"; }
has() { same "$(field "$1" "$2")" "$3"; }

# Runs the block number $2, by default the first, of the section $1 of kubernetes.md.
follow() { eval "$(printed kubernetes "${2:-1}" operate/kubernetes.md "$1")"; }

step "the control plane starts"
openssl genrsa -out accounts.key 2048
echo admin,admin,admin,system:masters >tokens.csv
cat >admission.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: { enforce: restricted }
END
etcd --data-dir etcd --unsafe-no-fsync &>logs/etcd.log &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens.csv \
    --advertise-address $GATEWAY --service-cluster-ip-range 10.77.0.0/24 \
    --authorization-mode RBAC --admission-control-config-file admission.yaml \
    --service-account-issuer https://$GATEWAY:6443 --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key &>logs/apiserver.log &
await test -s certs/apiserver.crt
{
    kubectl config set-cluster test --server https://$GATEWAY:6443 --certificate-authority certs/apiserver.crt
    kubectl config set-credentials test --token admin
    kubectl config set-context test --cluster test --user test
    kubectl config use-context test
} >/dev/null
await kubectl get --raw /readyz
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --controllers statefulset,job,cronjob,disruption,endpoint,serviceaccount,garbagecollector \
    --controllers namespace,pvc-protection,persistentvolume-binder --pvclaimbinder-sync-period 1s \
    --flex-volume-plugin-dir plugins &>logs/controllers.log &
kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0 &>logs/scheduler.log &
python3 "$STAND_INS/kubelet.py" &>logs/kubelet.log &
kubectl version
