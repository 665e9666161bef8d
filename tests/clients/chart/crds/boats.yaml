apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.helm.example.com}
spec:
  group: helm.example.com
  scope: Namespaced
  names: {kind: Boat, plural: boats}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    selectableFields: [{jsonPath: .spec.color}]
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [color]
            properties:
              color: {type: string}
              masts:
                type: integer
                default: 1
                x-kubernetes-validations: [{rule: self >= oldSelf, message: masts are not taken down}]
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
