# Certificates for store.yaml, from cert-manager. Whoever may create a Certificate or read a Secret in this namespace
# can act as a member, so give the store a namespace of its own.
#
# cert-manager has never seen this file. OpenSSL stood in for it on Kubernetes 1.34, where the pods have run with
# certificates of these names, usages and keys. The test suite repeats that, and a renewal, only with local processes.

apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: store-self-signed}
spec: {selfSigned: {}}
---
# A CA for this cluster alone.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: store-authority}
spec:
  secretName: store-authority
  isCA: true
  commonName: store authority
  duration: 87600h
  # The members get a renewed CA one by one. With a new key, they would refuse each other meanwhile.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: store-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: store}
spec: {ca: {secretName: store-authority}}
---
# A member needs its id as a DNS name, and both usages. cert-manager's default has neither usage.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: store-0}
spec:
  secretName: store-0-tls
  dnsNames: [store-0]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: store}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: store-1}
spec:
  secretName: store-1-tls
  dnsNames: [store-1]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: store}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: store-2}
spec:
  secretName: store-2-tls
  dnsNames: [store-2]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: store}
---
# For your programs: mount this Secret in their pods. The name `client` keeps it from acting as a member. Only
# clients of 0.5.0 and older need `server auth`.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: store-client}
spec:
  secretName: store-client-tls
  dnsNames: [client]
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: store}
