# Containers on the network `backend` accept only the connections that another policy allows.
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata:
  name: default-deny
spec:
  networks: [backend]
  policyTypes: [Ingress]
---
# Web servers accept HTTP from anywhere.
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata:
  name: web
spec:
  networks: [backend]
  containerSelector:
    matchLabels:
      app: web
  ingress:
    - ports:
        - port: 80
---
# The database accepts connections from the web servers, and opens none itself.
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata:
  name: db
spec:
  networks: [backend]
  containerSelector:
    matchNames: [db]
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - containerSelector:
            matchLabels:
              app: web
      ports:
        - port: 5432
