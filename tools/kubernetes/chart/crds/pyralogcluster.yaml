# The resource that tells the operator how many nodes the StatefulSet of the same name should have.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pyralogclusters.pyralog.io
spec:
  group: pyralog.io
  scope: Namespaced
  names: {kind: PyralogCluster, plural: pyralogclusters, singular: pyralogcluster, shortNames: [pyralog]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Desired, type: integer, jsonPath: .spec.replicas}
        - {name: Members, type: integer, jsonPath: .status.members}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Message, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [replicas]
              properties:
                replicas:
                  description: The number of storage nodes.
                  type: integer
                  minimum: 3
                  maximum: 32
                paused:
                  description: Whether the operator must change nothing.
                  type: boolean
                revision:
                  description: The Helm revision. A change marks the status as outdated until the operator has checked the pods.
                  type: integer
            status:
              type: object
              # With this default, `helm install --wait` does not take a resource without a status for ready.
              default: {observedGeneration: 0}
              properties:
                observedGeneration: {type: integer, format: int64}
                members:
                  description: The number of storage nodes that belong to the cluster.
                  type: integer
                balancedNodes:
                  description: The ids of the members at the end of the last rebalance.
                  type: array
                  items: {type: integer, format: int64}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
